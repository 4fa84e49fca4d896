#!/bin/bash
# Run a command, and crash it at its first output, when it has its value in memory. Fails if it ends otherwise.
# The command writes to a full pipe, so it waits there. If it is a wrapper, the process that waits is crashed.
exec 3> >(exec sleep infinity)
trap "kill $!" EXIT
head -c 65536 /dev/zero >&3
"$@" <&0 >&3 &
until blocked=$(sudo grep -ls pipe_write /proc/[0-9]*/wchan | cut -d/ -f3 | grep .); do
    kill -0 $! || exit 1
    sleep 2
done
sudo kill -SEGV "$blocked"
wait $!
(($? == 128 + 11))
