
# Writes a node's files from those of its pod template, which are the same for all pods of a StatefulSet.
from=/etc/ottla-template to=/etc/ottla
index=${POD_NAME##*-}
role=broker
((index >= CONTROLLERS)) || role=controller

# fill FILE: prints it with this pod's numbers in the keys that the chart owns.
fill() {
  local line
  while IFS= read -r line || [[ -n $line ]]; do
    if [[ $line == @(node.id|advertised.listeners|bootstrap.servers)=* ]]; then
      line=${line//@INDEX@/$index}
      line=${line//@ID@/$((FIRST_ID + index))}
      line=${line//@NODE_PORT@/$((FIRST_NODE_PORT + index))}
    fi
    printf '%s\n' "$line"
  done < "$from/$1"
}

fill "$role.properties" > "$to/$POD_NAME.properties"
[[ ! -f $from/registry.properties ]] || cat "$from/registry.properties" > "$to/registry.properties"
mkdir -p "$to/profiles"
fill client.properties > "$to/profiles/node.properties"
