# Part of ./small-cluster: looks after the volumes of running containers, which a starting agent may erase.
#
# An agent erases every mount in /run/strongroom-agent that it does not know: those of an agent on the host, and its own
# if its data were deleted. The containers run on with an empty directory, because Docker mounts a volume only when a
# container starts. cluster/host/volume_owner.py has the agents' side.

find_device() { # process, volume: prints the device of the volume's tmpfs, if that process sees one
    source=strongroom:$(printf %s "$2" | sha256sum | cut -c 1-32):
    sed -n "s/^[^ ]* [^ ]* \([^ ]*\) .* - tmpfs $source.*/\1/p" "/proc/$1/mountinfo" 2>/dev/null | head -n 1
}

# Prints "STATE CONTAINER VOLUME" for each of our volumes in a running container. The state is `erased` if the machine no
# longer has the container's tmpfs, and `unknown` if this user cannot see the container's process.
list_used_volumes() {
    docker ps --quiet | xargs -r docker inspect --format '{{range .Mounts}}{{if eq .Driver "strongroom"}}{{$.State.Pid}} {{$.Name}} {{.Name}}
{{end}}{{end}}' 2>/dev/null | while read -r pid name volume; do
        [ -n "$volume" ] || continue
        case $(find_device "$pid" "$volume") in
        "") echo "unknown ${name#/} $volume" ;;
        "$(find_device 1 "$volume")") echo "mounted ${name#/} $volume" ;;
        *) echo "erased ${name#/} $volume" ;;
        esac
    done
}

is_owned_by_host() { grep -qs '^host ' /run/strongroom-agent/volumes-owner; }

list_containers_of_host() { # the running containers that have their files from an agent on the host
    is_owned_by_host || return 0
    list_used_volumes | sed -n 's/^mounted \([^ ]*\) .*/\1/p' | sort -u | xargs
}

refuse_volumes_of_host() {
    users=$(list_containers_of_host)
    [ -n "$users" ] && wants_agent_container || return 0
    fail "running containers ($users) have their secrets from the agent on the host, and a second agent would erase them; keep that installation, or move to this one: see docs/how-to/compose.md#switch-installations. If that agent is this cluster's node, add the line STRONGROOM_AGENTS=0 to $settings/.env. Nothing was changed"
}

count_agent_restarts() { docker inspect --format '{{.RestartCount}}' "$(container_of agent --all)"; }

# While an agent runs on the host, ours ends at every start, but the manager still lists it as ready for a while.
wait_for_takeover() {
    is_owned_by_host && wants_agent_container || return 0
    restarts=$(count_agent_restarts) deadline=$(($(date +%s) + start_timeout_s))
    while is_owned_by_host && [ "$(count_agent_restarts)" -le $((restarts + 1)) ] && [ "$(date +%s)" -lt "$deadline" ]; do
        sleep 1
    done
    ! is_owned_by_host || [ "$(count_agent_restarts)" = "$restarts" ] ||
        fail "the manager runs, but its agent does not, probably because another one runs on the host; see \`$self compose logs agent\`. Stop that agent and repeat this command, or run \`$self stop\`"
}

warn_about_emptied_containers() {
    emptied=$(list_used_volumes | while read -r mount name volume; do
        # Inspect first: only then does Docker forget a volume that the agent lacks, and let it be created again.
        { docker volume inspect "$volume" >/dev/null 2>&1 && [ "$mount" != erased ]; } || echo "$name"
    done | sort -u | xargs)
    [ -n "$emptied" ] || return 0
    warn "these containers have lost their files, because the agent's data were gone or another agent ran here: $emptied. First create any missing volumes again; in each compose project, run:
  $compose_program up -d
Then restart them:
  docker restart $emptied"
}
