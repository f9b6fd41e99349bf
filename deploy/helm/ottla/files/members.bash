
# The Service $members_host has the port $members_port + N for each broker N of the values, and the one below for comparison.
# Every tool updates Services before StatefulSets, and using one needs no rights in the Kubernetes API.
members_host=$1 members_port=$2 index=${POD_NAME##*-}

# answers N [PROBE]: whether a broker on the port of broker N is live, or ready. A service mesh accepts any connection, and can send its own errors.
answers() {
  local status
  status=$(timeout 1 bash -c 'exec 3<> "/dev/tcp/$1/$2" && printf "GET /health/$3 HTTP/1.0\r\n\r\n" >&3 && read -r _ status _ <&3 && echo "$status"' \
    answers "$members_host" $((members_port + $1)) "${2-live}" 2> /dev/null) && [[ $status == 200 ]]
}

# The lowest `replicas` that included every running broker with partitions when this one stopped.
# It is stale once anything has opened the database again, which rewrites db/CURRENT.
needed_file=/var/lib/ottla/needed-replicas

record_needed_replicas() {
  # Ottla initializes only an empty directory.
  [[ -e /var/lib/ottla/meta.properties ]] || return 0
  local id partitions needed=0
  while read -r id partitions; do
    ((partitions == 0 || id < needed)) || needed=$((id + 1))
  done < <(timeout 5 /usr/bin/ottla broker list --command-config /etc/ottla/profiles/node.properties 2> /dev/null |
    sed -nE 's/^ *([0-9]+) .* ([0-9]+) +[0-9]+$/\1 \2/p')
  echo "$needed" > "$needed_file"
}

# Nothing drains the brokers that are removed while the cluster is stopped. A running cluster drains them, and needs this broker for that.
check_needed_replicas() {
  [[ -v REPLICAS && $needed_file -nt /var/lib/ottla/db/CURRENT ]] || return 0
  local needed
  needed=$(< "$needed_file")
  ((needed > REPLICAS)) || return 0
  echo "This broker stopped in a cluster of $needed, and replicas is $REPLICAS. It starts only if another broker is ready." >&2
  # The brokers of an uninstalled release are ready until their preStop hooks end.
  sleep 30 & wait $!
  retry 10 answers -1 ready && return
  echo "The volumes hold the data of $needed brokers, but replicas is $REPLICAS. Start them with the earlier replicas and then lower it, which drains the others." \
    "If their data is lost, set repair=true. Delete the pods to skip their restart delay." >&2
  exit 1
}
