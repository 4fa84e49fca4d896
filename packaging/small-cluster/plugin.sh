# Part of ./small-cluster: keeps Docker from waiting for the volume plugin while the agent is away.
#
# Docker retries a missing plugin for 15 s, also on behalf of projects that never used it. Two things prevent that:
# a stand-in on the plugin's socket until Docker stops (stand_in.py), and a spec file after Docker has started again.

spec=/etc/docker/plugins/strongroom.spec
sockets=/run/docker/plugins
stand_in=strongroom-stand-in

# An image that compose has built would give the container its labels, and so make it a part of the project.
run_as_root() { # arguments of `docker run`
    docker run --rm --pull never --network none --userns host --user 0:0 --security-opt label=disable \
        --label com.docker.compose.project= --label com.docker.compose.service= "$@"
}

has_image() { docker image inspect "$1" >/dev/null 2>&1; }

is_agent_installed_on_host() { [ -d /var/lib/strongroom-agent ]; }

wants_agent_container() { ! compose config 2>/dev/null | grep -qE "replicas: ['\"]?0"; } # STRONGROOM_AGENTS

# At boot the engine looks for the plugin's socket for 15 s at each volume, before it starts any container, the agent's
# too. With this file it fails at once while the socket is missing, and the agent starts the containers later.
install_plugin_spec() {
    [ ! -e $spec ] || return 0
    run_as_root --volume "${spec%/*}:${spec%/*}" strongroom-agent sh -c \
        "[ -e $spec ] || { echo npipe://strongroom-agent-is-not-running >$spec && echo 'small-cluster: wrote $spec'; }" ||
        warn "$spec cannot be written, so each volume delays a boot by 15 s; see docs/how-to/compose.md#time-to-boot"
}

# A killed agent leaves its socket's file behind, and Docker would find it again after a restart.
remove_dead_socket() { # prints "removed" if there was one
    run_as_root --volume $sockets:$sockets strongroom-agent python3 -c '
import errno, os, socket, sys
if socket.socket(socket.AF_UNIX).connect_ex(sys.argv[1]) == errno.ECONNREFUSED:
    os.unlink(sys.argv[1])
    print("removed")' $sockets/strongroom.sock || warn "unless an agent runs on the host, remove $sockets/strongroom.sock as root"
}

warn_about_delays() {
    warn "without an agent, Docker waits 15 s at each request to create or list volumes, so any project's \`up\` can take 30 s or more; to end that, run \`$self start --key FILE\`, or restart Docker (\`sudo systemctl restart docker\`)"
}

read_agent_volumes() { # prints their names as a JSON list; fails if the agent's data are gone
    docker volume inspect "${project}_agent-data" >/dev/null 2>&1 &&
        run_as_root --volume "${project}_agent-data:/data:ro" strongroom-agent python3 -c '
import json, pathlib
file = pathlib.Path("/data/volumes.json")
print(json.dumps([volume["name"] for volume in json.loads(file.read_text() if file.exists() else "[]")]))' 2>/dev/null
}

has_stand_in() { [ -n "$(docker ps --quiet --filter "name=^/$stand_in\$")" ]; }

wait_for_stand_in() { # word that it prints; fails if it ends first
    deadline=$(($(date +%s) + start_timeout_s))
    until docker logs $stand_in 2>/dev/null | grep -qx "$1"; do
        has_stand_in && [ "$(date +%s)" -lt "$deadline" ] || return 1
        sleep 0.2
    done
}

signal_stand_in() { docker kill --signal "$1" $stand_in >/dev/null 2>&1 && wait_for_stand_in "$2"; } # signal, word

start_stand_in() { # if possible before the agent stops, so that the socket is never unattended
    ! has_stand_in || return 0
    # The socket may belong to a stopped agent on the host, whose volumes the stand-in would deny.
    ! is_agent_installed_on_host || [ -n "$(container_of agent)" ] || return 0
    names=$(read_agent_volumes) || return 0
    docker rm $stand_in >/dev/null 2>&1 || true # an interrupted run may have created it
    run_as_root --detach --name $stand_in --read-only --cap-drop ALL --security-opt no-new-privileges --pids-limit 10 \
        --log-driver local --volume $sockets:$sockets strongroom-agent \
        python3 -u -c "$(cat "$here/stand_in.py")" "$names" >/dev/null && wait_for_stand_in waiting || true
}

hand_over_socket() { signal_stand_in USR1 responding; } # fails, and ends the stand-in, if an agent still listens

wait_for_agent() { # that is starting: until it has the socket, the stand-in would refuse to create a volume
    deadline=$(($(date +%s) + 30))
    while has_stand_in && [ -n "$(container_of agent)" ] && [ "$(date +%s)" -lt "$deadline" ]; do sleep 0.5; done
}

replace_agent() { # after it has stopped
    start_stand_in
    if hand_over_socket; then
        say "the container $stand_in now responds to Docker, so that other projects do not wait for the agent. It has no secrets, and ends at the next start of the cluster or of Docker" >&2
    else
        remove_dead_socket >/dev/null
        warn_about_delays
    fi
}

cover_for_removed_agent() { # otherwise compose would wait 15 s for each volume, until it has created the new agent
    [ -z "$(container_of agent --all)" ] && wants_agent_container || return 0
    start_stand_in
    hand_over_socket || true
}

clear_removed_agent() { # as after `docker rm -f`
    ! has_stand_in && has_image strongroom-agent || return 0
    [ -z "$(remove_dead_socket)" ] || warn_about_delays
}
