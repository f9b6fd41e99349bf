
# A client of the Connect REST API at $REST_HOST:$REST_PORT, for the chart's hooks. The image has no curl.
# Content-Length counts bytes.
export LC_ALL=C

# A secured release uses HTTPS. It sets ADMIN_PASSWORD, or mounts the REST API's users, of which the first is used.
users=/etc/ottla-rest/users

request() {
  printf '%s %s HTTP/1.0\r\nContent-Type: application/json\r\nContent-Length: %d\r\n' "$1" "$2" "${#3}"
  printf '%s\r\n%s' "${4-}" "$3"
}

# Prints USER:PASSWORD.
credentials() {
  if [[ -v ADMIN_PASSWORD ]]; then
    # `access apply` stores the password without its trailing line breaks.
    local password=$ADMIN_PASSWORD
    while [[ $password == *[$'\r\n'] ]]; do password=${password%?}; done
    printf 'admin:%s' "$password"
    return
  fi
  local line entry='^[[:space:]]*([^#![:space:]=:][^[:space:]=:]*)[[:space:]]*[=:][[:space:]]*(.*[^[:space:]])'
  # A properties file can have a byte order mark, comments, blank lines and spaces.
  while read -r line || [[ -n $line ]]; do
    [[ ! ${line#$'\xef\xbb\xbf'} =~ $entry ]] || break
  done < "$users"
  printf '%s:%s' "${BASH_REMATCH[1]-}" "${BASH_REMATCH[2]-}"
}

exchange() {
  if [[ -v ADMIN_PASSWORD || -f $users ]]; then
    local login
    login=$(credentials | openssl base64 -A)
    request "$@" "Authorization: Basic $login"$'\r\n' |
      timeout 30 openssl s_client -quiet -verify_quiet -connect "$REST_HOST:$REST_PORT" \
        -CAfile /etc/ottla-tls/ca.crt -verify_hostname "$REST_HOST" -verify_return_error
  else
    exec 3<> "/dev/tcp/$REST_HOST/$REST_PORT" || return
    request "$@" >&3
    timeout 30 cat <&3
  fi
}

# rest METHOD PATH [BODY]: sets $status and $body, and succeeds if the status is 2xx.
rest() {
  local response
  status=none
  if response=$(exchange "$1" "$2" "${3-}" 2>&1); then
    # openssl can print notes before the response.
    response=${response#*HTTP/1.? }
    status=${response:0:3}
  fi
  body=${response#*$'\r\n\r\n'}
  [[ $status == 2* ]] && return
  echo "$1 $2 failed (status $status): $body"
  return 1
}
