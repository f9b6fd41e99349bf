
# Writes a node's files from variables, which are the same for all pods of a StatefulSet.
index=${POD_NAME##*-}

# fill TEXT: prints it with this pod's numbers in the keys that the chart owns.
fill() {
  local line
  printf '%s' "$1" | while IFS= read -r line || [[ -n $line ]]; do
    if [[ $line == @(node.id|advertised.listeners|bootstrap.servers)=* ]]; then
      line=${line//@INDEX@/$index}
      line=${line//@ID@/$((FIRST_ID + index))}
      line=${line//@NODE_PORT@/$((FIRST_NODE_PORT + index))}
    fi
    printf '%s\n' "$line"
  done
}

role=BROKER
((index >= CONTROLLERS)) || role=CONTROLLER
fill "${!role}" > "/etc/ottla/$POD_NAME.properties"
[[ ! -v REGISTRY ]] || printf '%s\n' "$REGISTRY" > /etc/ottla/registry.properties
mkdir -p /etc/ottla/profiles
fill "$CLIENT" > /etc/ottla/profiles/node.properties

# The marker prevents a reinstall with other values from opening a secured volume. Ottla initializes only an empty directory,
# so a new volume gets it from stop.bash. A full disk must not prevent the start.
marker=/var/lib/ottla/secured
case $SECURITY in
  installed | done)
    : > /etc/ottla/secured
    [[ ! -e /var/lib/ottla/meta.properties ]] || touch "$marker" || true
    ;;
  switch) rm -f "$marker" || true ;;
  *)
    [[ -e $marker ]] || exit 0
    # As process 1, the shell would ignore the signal.
    trap 'exit 1' TERM
    echo "This volume belongs to a secured release, and these values let anyone read it. Apply its security values, then delete this pod." \
      "To open the data instead, run: kubectl exec $POD_NAME -c ottla-config -- rm $marker" >&2
    while [[ -e $marker ]]; do sleep 1; done
    ;;
esac
