# Erases and unmounts what the small cluster's agent has left in /run/strongroom-agent: sh remove-mounts.sh true|false
#
# uninstall.sh runs this as root in a container that sees the machine's processes, after that agent has gone. The argument
# says whether another agent is installed on the host. That agent uses the same directory, and a mount does not say whose
# it is. But a running agent holds each of its mounts open, so all the others can go.
#
# Prints the mounts whose owner is not known.
# shellcheck shell=sh
set -eu

directory=/run/strongroom-agent
is_installed=$1 is_running=false open_devices=""

for process in /proc/[0-9]*; do
    # The agents of the lab have directories of their own.
    [ "$process/root$directory" -ef $directory ] || continue
    tr '\0' ' ' 2>/dev/null <"$process/cmdline" | grep -qE 'strongroom[-.]agent[^ ]* run ' || continue
    is_running=true
    open_devices="$open_devices $(stat -L -c %d "$process"/fd/* 2>/dev/null | xargs) "
done

for mount in $(findmnt --list --noheadings --types tmpfs --output TARGET | grep "^$directory/" | sort -ru); do
    case $open_devices in *" $(stat -c %d "$mount") "*) continue ;; esac
    if $is_installed && ! $is_running; then
        echo "$mount"
        continue
    fi
    # Erase first: a container that watches the machine, or a program with an open file, outlasts the unmount.
    mount -o remount,bind,rw "$mount"
    find "$mount" -xdev -type f -exec truncate --size 0 {} +
    umount --lazy "$mount"
    rmdir "$mount"
done

$is_installed || $is_running || find $directory -xdev -mindepth 1 -delete
