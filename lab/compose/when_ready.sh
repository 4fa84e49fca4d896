#!/bin/sh
# Wait until all files of a service are there, then become the program: when_ready.sh FILE PROGRAM...
# FILE is one of the files in the service's volume, or the volume's directory.
set -eu

if [ $# -lt 2 ]; then
    echo "usage: when_ready.sh FILE PROGRAM..." >&2
    exit 2
fi
file=$1
shift
if [ -d "$file" ]; then volume=$file; else volume=$(dirname "$file"); fi

# Only an agent creates `..data`: a file without it came from the image. `..incomplete` marks a set
# that lacks files whose lease has ended.
is_ready() { [ -e "$file" ] && [ -d "$volume/..data" ] && [ ! -e "$volume/..data/..incomplete" ]; }

if ! is_ready; then
    echo "waiting for $file: create the secret and the service if they are missing; after a restart," \
        "unlock the managers (\`strongroom unlock\`); see docs/tutorial/compose.md" >&2
    until is_ready; do sleep 0.3; done
    echo "$file has arrived" >&2
fi
exec "$@"
