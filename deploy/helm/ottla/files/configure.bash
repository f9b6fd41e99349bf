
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
