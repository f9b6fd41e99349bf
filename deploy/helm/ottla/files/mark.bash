
# A secured node's postStart hook. It records the stage of security, $1, on the volume for configure.bash.
# Ottla initializes only an empty directory, so the hook waits for that. A full disk must not prevent the start.
retry 60 test -e /var/lib/ottla/meta.properties || exit 0
echo "$1" > /var/lib/ottla/secured || true
