
# A broker's preStop hook. If `replicas` no longer includes the broker, the hook keeps it running until it is drained.
controllers=$3 drain_seconds=$4 sleep_seconds=$5

log_to_container

# Prints member, removed, or unknown if no port answers, as after an uninstall. A connection can reach a pod that is down, which is
# as likely on the port for comparison as on this broker's. So only many answers there, without one here, prove a removal.
membership() {
  local answered=0 failed=0
  while ((answered < 12 && failed < 10)); do
    if answers "$index"; then echo member && return; fi
    if answers -1; then answered=$((answered + 1)) failed=0; else failed=$((failed + 1)); fi
  done
  if ((failed)); then echo unknown; else echo removed; fi
}

# Meanwhile Services stop sending new clients to this pod, and learn of a new `replicas`.
sleep "$sleep_seconds" &
sleeper=$!
# A stalled volume must not delay the stop.
read -rt 6 < <(record_needed_replicas) || true
wait "$sleeper"
((index > 0)) || exit 0
((sleep_seconds >= 3)) || sleep $((3 - sleep_seconds))
case $(membership) in
  member) exit 0 ;;
  unknown) echo "Broker $index stops without a drain: the Service $members_host does not respond. This is expected during an uninstall." && exit 0 ;;
esac

delay=1 drain= confirmed=$SECONDS
while true; do
  ((SECONDS < drain_seconds)) || { echo "Broker $index stops without a complete drain: shutdown.drainSeconds has passed." && exit 0; }
  if ((index < controllers)); then
    echo "Broker $index is a controller and cannot be removed. Raise replicas again; see docs/operate/kubernetes.md#remove-brokers."
  elif [[ -z $drain ]]; then
    echo "Broker $index is being removed, and runs until it is drained. To cancel, raise replicas again."
    /usr/bin/ottla broker drain "$index" --command-config /etc/ottla/profiles/node.properties &
    drain=$!
  elif ! kill -0 "$drain" 2> /dev/null; then
    # The signal stops the broker, which then unregisters.
    if wait "$drain"; then kill -USR1 1 && exit; fi
    drain=
  fi
  sleep "$delay"
  delay=$((delay < 8 ? delay * 2 : 15))
  case $(membership) in
    member) break ;;
    removed) confirmed=$SECONDS ;;
    # A short outage of DNS must not end the drain.
    *) ((SECONDS - confirmed < 300)) || { echo "Broker $index stops without a complete drain: the Service $members_host has not responded for 5 minutes." && exit 0; } ;;
  esac
done

echo "Broker $index is no longer being removed."
[[ -z $drain ]] || kill "$drain" 2> /dev/null || true
((index < controllers)) || retry 30 /usr/bin/ottla broker undrain "$index" --command-config /etc/ottla/profiles/node.properties
