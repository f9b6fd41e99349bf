
# Runs `ottla` with this script's arguments. The client properties can name the other entries of their Secret by relative paths.
[[ ! -d /etc/ottla-link ]] || cd /etc/ottla-link
# A rejection is retried too: the brokers may be starting, or their NetworkPolicy may not be in force yet.
retry "$TIMEOUT_SECONDS" /usr/bin/ottla "$@"
