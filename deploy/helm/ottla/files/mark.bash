
# A secured node's postStart hook. It records the stage of security, $1, on the volume for configure.bash.
# Ottla initializes only an empty directory, so the hook waits for that. A full disk must not prevent the start.
if ! { retry 60 test -e /var/lib/ottla/meta.properties && echo "$1" > /var/lib/ottla/secured; }; then
  log_to_container
  echo "WARNING: the volume could not be marked as secured, so a reinstall without security could open it. The next start marks it."
fi
