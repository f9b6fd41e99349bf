# The start of every script.
set -euo pipefail

# retry SECONDS COMMAND...: repeats the command, with backoff, until it succeeds or the time is up.
retry() {
  local deadline=$((SECONDS + $1)) delay=1
  until "${@:2}"; do
    ((SECONDS < deadline)) || return
    sleep "$delay"
    delay=$((delay < 8 ? delay * 2 : 8))
  done
}

# Kubernetes discards a hook's output, so it goes to the container's log.
log_to_container() {
  [[ ! -w /proc/1/fd/2 ]] || exec &> /proc/1/fd/2
}
