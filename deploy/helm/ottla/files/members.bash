
# The Service $members_host has the port $members_port + N for each broker N of the values, and the one below for comparison.
# Every tool updates Services before StatefulSets, and using one needs no rights in the Kubernetes API.
members_host=$1 members_port=$2 index=${POD_NAME##*-}

# answers N: whether a broker responds on the port of broker N. A service mesh accepts any connection, and can send its own errors.
answers() {
  local status
  status=$(timeout 1 bash -c 'exec 3<> "/dev/tcp/$1/$2" && printf "GET /health/live HTTP/1.0\r\n\r\n" >&3 && read -r _ status _ <&3 && echo "$status"' \
    answers "$members_host" $((members_port + $1)) 2> /dev/null) && [[ $status == 200 ]]
}

# The lowest `replicas` that includes every running broker with partitions. It is valid from a pod's stop until its next start.
needed_file=/var/lib/ottla/needed-replicas

# A broker that has failed a probe is not listed, and records nothing: it restarts in the same pod, which would keep the file.
record_needed_replicas() {
  local id partitions needed=0 is_listed=
  while read -r id partitions; do
    ((id != index)) || is_listed=true
    ((partitions == 0 || id < needed)) || needed=$((id + 1))
  done < <(timeout 5 /usr/bin/ottla broker list --command-config /etc/ottla/profiles/node.properties 2> /dev/null |
    sed -nE 's/^ *([0-9]+) .* ([0-9]+) +[0-9]+$/\1 \2/p')
  [[ -z $is_listed ]] || echo "$needed" > "$needed_file"
}

# Nothing drains the brokers that are removed while all are stopped. While any broker runs, removed ones drain themselves.
await_needed_replicas() {
  [[ -e $needed_file ]] || return 0
  local needed
  needed=$(< "$needed_file")
  if [[ -v REPLICAS ]] && ((needed > REPLICAS)) && ! retry 10 answers -1; then
    echo "The volumes hold the data of $needed brokers, but replicas is $REPLICAS. Start them with replicas=$needed and then lower it, which drains the others." \
      "If their data is lost, set repair=true and delete each pod that shows this message." >&2
    until retry 3600 answers -1; do :; done
  fi
  rm -f "$needed_file" || true
}
