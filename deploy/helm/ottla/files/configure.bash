
# Writes a node's files from variables, which are the same for all pods of a StatefulSet.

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

# The nodes read their passwords inside a quoted JAAS value, and the chart's jobs read them as plain text.
if [[ ${NODE_PASSWORD-}${NODE_ALTERNATE_PASSWORD-} == *[$'"\\\n\r']* ]]; then
  echo "node-password and node-alternate-password must not contain a double quote, a backslash or a line break." \
    "In a new cluster, correct them in the Secret. If other nodes already run with such a password, they reject a node with a different one:" \
    "roll back to the previous chart version, rotate the password (docs/secure/setup.md#the-charts-secrets), and upgrade again." >&2
  exit 1
fi
if [[ -v NODE_PASSWORD && -z $NODE_PASSWORD ]]; then
  echo "node-password is empty. Set it in the Secret." >&2
  exit 1
fi

role=BROKER
((index >= CONTROLLERS)) || role=CONTROLLER
fill "${!role}" > "/etc/ottla/$POD_NAME.properties"
[[ ! -v REGISTRY ]] || printf '%s\n' "$REGISTRY" > /etc/ottla/registry.properties
mkdir -p /etc/ottla/profiles
fill "$CLIENT" > /etc/ottla/profiles/node.properties

# As process 1, the shell would ignore the signal.
trap 'exit 1' TERM
check_needed_replicas

# The marker of mark.bash prevents other values from opening a secured volume. Only a migration can go back, by one step.
marker=/var/lib/ottla/secured
[[ -e $marker && $SECURITY != @(installed|done) ]] || exit 0
if [[ $SECURITY == switch && $(< "$marker") == "done" ]]; then
  rm -f "$marker" || true
  exit 0
fi
echo "This volume belongs to a secured release, and these values let anyone read it. Apply its security values, then delete each pod that shows this message." \
  "To open the data instead, delete the nodes' pods that still run with security, and for each node run: kubectl exec $POD_NAME -c ottla-config -- rm $marker" >&2
while [[ -e $marker ]]; do sleep 1; done
