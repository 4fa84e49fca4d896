#!/bin/sh
# The user's program. It keeps every password that it has read in memory, and logs the digest of each new one.
while read -r password </run/secrets/db-password || true; do
    case $known in
    *"$password"*) sleep 3 ;;
    *)
        known="$known $password"
        echo "read $(printf %s "$password" | sha256sum)"
        ;;
    esac
done
