# Part of ./small-cluster: the command `uninstall`.
#
# Each step looks at what is still there, so an interrupted run can be repeated. The cluster is recognised by its volumes
# m1-data and agent-data, which therefore go after everything else that has the project's name.
#
# Not `compose down`: the lab can have the same project, networks and images.

cluster_volume_names="unlock m1-run node1-join hook-files operator m1-data agent-data"
cache_home=$(case ${XDG_CACHE_HOME:-} in /*) echo "$XDG_CACHE_HOME" ;; *) echo "$HOME/.cache" ;; esac)/strongroom

is_listed() { printf '%s\n' "$2" | grep -qxF -- "$1"; } # line, lines

print_item() { [ -z "$2" ] || printf '  %s: %s\n' "$1" "$(printf '%s\n' "$2" | paste -s -d ' ' -)"; } # title, lines

# --- what belongs to the cluster ---

list_cluster_containers() {
    docker ps --all --filter "label=com.docker.compose.project=$project" \
        --format '{{.Names}} {{.Label "com.docker.compose.project.config_files"}}' |
        grep -E '[ /,]strongroom\.yml(,|$)' | cut -d ' ' -f 1
}

list_cluster_volumes() {
    for name in $cluster_volume_names; do ! has_volume "$name" || echo "${project}_$name"; done
}

list_other_containers() { # filter of `docker ps`
    docker ps --all --format '{{.Names}}' --filter "$1" | grep -vxF -e $stand_in -e "$cluster_containers" || true
}

list_networks() { # that no other container uses
    existing=$(docker network ls --format '{{.Name}}')
    for network in "${project}_control" "${project}_api" "${project}_page" $hook_network; do
        ! is_listed "$network" "$existing" || [ -n "$(list_other_containers "network=$network")" ] || echo "$network"
    done
}

list_images() { # unless the lab, which never pulls them, or another container needs them
    ! printf '%s\n' "$volumes" | grep -qE '_(lab-)?m2-data$' && ! has_image strongroom-app || return 0
    for image in strongroom-bootstrap strongroom-manager strongroom-agent $probe_image; do
        ! has_image $image || [ -n "$(list_other_containers ancestor=$image)" ] || echo $image
    done
}

list_user_files() { # those of the context are the ones that `strongroom context rm` deletes
    for file in "$choice_file" "$cache_home/small-cluster" "$configuration_home/small-cluster-key-path" \
        "$configuration_home/contexts/$context.json" "$configuration_home/seen/$context.json" \
        "$configuration_home/seen/$context.imported" "$configuration_home/pending/$context.pem" \
        "$configuration_home/pending/$context.previous" "$configuration_home/pending/$context.lock"; do
        [ ! -e "$file" ] || printf '%s\n' "$file"
    done
    ! grep -qsx $context "$configuration_home/current" || printf '%s\n' "$configuration_home/current"
}

list_mounted_volumes() { # prints "CONTAINER DRIVER VOLUME", also of stopped containers
    docker ps --all --quiet | xargs -r docker inspect --format '{{range .Mounts}}{{if .Name}}{{$.Name}} {{.Driver}} {{.Name}}
{{end}}{{end}}' 2>/dev/null | sed -n 's|^/||p'
}

list_plugin_volumes() { # the applications' volumes, but not those of an agent on the host
    served=$(docker volume ls --quiet --filter driver=strongroom 2>/dev/null) || true
    saved=$(read_agent_volumes | tr -s '[]", ' '\n')
    if ! is_agent_installed_on_host; then
        printf '%s\n' "$saved" "$served" "$(list_mounted_volumes | sed -n 's/^[^ ]* strongroom //p')"
    elif [ -n "$(container_of agent)" ] || has_stand_in; then
        printf '%s\n' "$saved"
    else
        printf '%s\n' "$saved" | grep -vxF -- "$served" || true
    fi | sed '/^$/d' | sort -u
}

# Docker also remembers volumes that no agent knows any more, as after `compose down --volumes`. No command lists them, so
# this searches Docker's database. It can print names that were removed long ago.
list_remembered_volumes() {
    ! is_agent_installed_on_host || return 0
    database=$(docker info --format '{{.DockerRootDir}}')/volumes/metadata.db
    run_as_root --mount "type=bind,\"source=$database\",target=/database,readonly" strongroom-agent \
        sh -c 'grep -aoP "$0" /database || [ $? = 1 ]' '"Name":"\K[^"]+(?=","Driver":"strongroom")'
}

# --- before anything is changed ---

refuse_other_cluster() {
    for other in $(printf '%s\n' "$volumes" | sed -n 's/_agent-data$//p'); do
        [ "$other" != "$project" ] && is_listed "${other}_m1-run" "$volumes" || continue
        [ -n "$cluster_volumes" ] ||
            fail "the small cluster is the compose project $other; run \`STRONGROOM_PROJECT=$other $self uninstall\`. Nothing was changed"
        fail "the small clusters $project and $other share the plugin, the images and your context; to delete one and its secrets, run \`STRONGROOM_PROJECT=NAME $self compose down --volumes\`, and uninstall the last. Nothing was changed"
    done
}

refuse_volumes_in_use() {
    # With STRONGROOM_AGENTS=0, the agent on the host fills its volumes from this cluster.
    [ -z "$cluster_volumes" ] || wants_agent_container && serves_host=false || serves_host=true
    users=$(list_mounted_volumes | while read -r container driver volume; do
        ! is_listed "$container" "$cluster_containers" || continue
        if [ "$driver" = strongroom ]; then
            $serves_host || is_listed "$volume" "$plugin_volumes" || continue
        else
            is_listed "$volume" "$cluster_volumes" || continue
        fi
        printf '  %s uses %s\n' "$container" "$volume"
    done)
    [ -z "$users" ] || fail "containers, running or stopped, still use the cluster's volumes:
$users
To keep an application, give it its passwords back: docs/how-to/adopt.md#go-back-to-plain-compose. Otherwise remove its containers with \`$compose_program down\` or \`docker rm -f\`. Nothing was changed"
}

explain_uninstall() {
    if has_volume m1-data; then
        say "this destroys the small cluster, with all of its secrets:"
    else
        say "this removes what is left of the small cluster:"
    fi
    print_item containers "$cluster_containers"
    print_item "the cluster's volumes" "$cluster_volumes"
    print_item "applications' volumes of secrets" "$plugin_volumes"
    print_item networks "$(list_networks)"
    print_item "images, unless the stand-in needs one" "$(list_images)"
    print_item "your files" "$(list_user_files)"
    print_item "root's files" "$spec, and the cluster's mounts in /run/strongroom-agent"
    has_volume m1-data || return 0
    if $is_confirmed; then
        say "your passwords remain only where you have saved them, as with \`backup create\` and \`backup export\`"
        return
    fi
    [ -z "$plugin_volumes" ] ||
        say "a project that is only down can never start again if its compose files name one of those volumes; see docs/how-to/adopt.md#go-back-to-plain-compose"
    key=$(quoted "$(cat "$configuration_home/small-cluster-key-path" 2>/dev/null || echo FILE)")
    # shellcheck disable=SC2088 # for the shell of the user who pastes it
    backup="~/strongroom-$(date +%Y%m%d-%H%M%S).backup"
    say "it may have the only copy of your passwords, and older backups lack later rotations. To take them with you, first run:"
    [ "$(in_manager strongroom status --admin-socket --quiet 2>/dev/null)" = serving ] || printf '  %s\n' "$self start --key $key"
    printf '  %s\n' "$(quoted "$here/strongroom") backup create $backup" \
        "$(quoted "$here/strongroom") backup export $backup --unlock-key-file $key --output /dev/shm/exported"
}

confirm_uninstall() {
    [ -t 0 ] || fail "there is no terminal to ask on; to destroy all this, add --yes. Nothing was changed" 2
    printf 'Destroy the small cluster? [y/N] ' >&2
    read -r reply || reply=""
    case $reply in y | Y | yes | Yes) ;; *) fail "not confirmed. Nothing was changed" ;; esac
    plugin_volumes=$(list_plugin_volumes)
    refuse_volumes_in_use # the question may have been open for hours
}

# --- steps ---

remove_containers() {
    start_stand_in
    # Killed: an agent that stops in order deletes its sockets, whose paths an agent on the host may have taken.
    [ -z "$cluster_containers" ] || docker rm --force $cluster_containers >/dev/null
    if hand_over_socket; then
        signal_stand_in HUP empty
    elif [ -n "$(remove_dead_socket)" ]; then
        warn "restart Docker afterwards: until then, it waits 15 s for the removed agent whenever it lists volumes"
    fi
}

# For each volume of a missing plugin, Docker would wait 15 s at every start, and `docker volume rm` needs the plugin. But a
# new local volume of the same name replaces Docker's record. Its label ensures that nobody else's volume is removed.
forget_plugin_volumes() {
    remembered=$(list_remembered_volumes) || is_spec_needed=true
    listed=$(docker volume ls --quiet 2>/dev/null)
    for volume in $(printf '%s\n' "$plugin_volumes" "$remembered" | sort -u); do
        if is_listed "$volume" "$listed"; then
            docker volume inspect -- "$volume" # succeeds if somebody else has the name by now
        else
            docker volume create --driver local --label strongroom-leftover -- "$volume"
        fi >/dev/null || fail "Docker cannot forget the volume $volume while it waits for the agent; restart Docker"
    done
    docker volume ls --quiet --filter label=strongroom-leftover 2>/dev/null | xargs -r docker volume rm >/dev/null
}

remove_files_of_root() {
    is_agent_installed_on_host && is_installed=true || is_installed=false
    unknown_mounts=$(run_as_root --interactive --pid host --cap-add SYS_ADMIN --cap-add SYS_PTRACE \
        --security-opt apparmor=unconfined --volume /run/strongroom-agent:/run/strongroom-agent:rshared \
        strongroom-agent sh -s $is_installed <"$here/remove-mounts.sh")
    [ -z "$unknown_mounts" ] ||
        warn "these mounts stay, because they may belong to the stopped agent on the host: $(echo $unknown_mounts). Start that agent, which erases those that are not its own, or reboot"
    run_as_root --volume /run:/host/run --volume /etc/docker:/etc/docker strongroom-agent sh -ec "
        $is_spec_needed || rm -f $spec
        rmdir /host/run/strongroom-agent ${spec%/*} 2>/dev/null || true"
}

# In the disk's free blocks, the unlock key would still open the seal file, and with it the deleted store.
erase_keys() {
    mounts=$(for volume in $cluster_volumes; do
        case $volume in *_m1-data | *_operator | *_hook-files) echo "--volume $volume:/data/${volume##*_}" ;; esac
    done)
    [ -z "$mounts" ] || run_as_root $mounts strongroom-agent \
        find /data -type f -links 1 '(' -name seal -o ! -path '/data/m1-data/*' ')' -exec shred -n 1 {} +
}

remove_user_files() {
    list_user_files | while IFS= read -r file; do
        find "$file" -maxdepth 0 -type f -links 1 -exec shred -n 1 {} +
        rm -rf -- "$file"
    done
    rmdir -- "$configuration_home/contexts" "$configuration_home/seen" "$configuration_home/pending" \
        "$configuration_home" "$cache_home" 2>/dev/null || true
}

remove_images() {
    for image in $(list_images); do
        { [ "$image" = strongroom-agent ] && has_stand_in; } || docker image rm "$image" >/dev/null
    done
}

explain_what_stays() {
    say "uninstalled. These stay:"
    echo "  your backups, exports and key files, and this checkout with its settings"
    ! has_stand_in || echo "  the container $stand_in. Docker would wait for the agent without it, so remove it only when another installation tells you to; it ends when Docker stops"
    unused=$(list_images)
    [ -z "$unused" ] || echo "  its image. Only after Docker's next start, run \`docker image rm $unused\`"
    print_item "images that the lab or other containers need" "$(for image in strongroom-bootstrap strongroom-manager strongroom-agent; do
        ! has_image $image || is_listed $image "$unused" || echo $image
    done)"
    print_item "networks that other containers use" \
        "$(docker network ls --format '{{.Name}}' | grep -xE "${project}_(control|api|page)|$hook_network")"
    echo "  the base image and the build cache, which all projects share; see \`docker system df\`"
    ! $is_spec_needed || echo "  $spec, which keeps Docker from waiting for volumes that it may still remember"
    ! is_agent_installed_on_host ||
        echo "  the agent on the host, with its volumes and files; if it was this cluster's node, see docs/how-to/install.md#uninstall"
}

uninstall() {
    [ $# = 0 ] && [ -z "$key$recovery_key" ] || fail "uninstall takes only --yes; see \`$self --help\`" 2
    volumes=$(docker volume ls --quiet 2>/dev/null) || fail "Docker cannot list its volumes; see \`docker volume ls\`"
    cluster_containers=$(list_cluster_containers) cluster_volumes=$(list_cluster_volumes) is_spec_needed=false
    refuse_other_cluster
    if [ -z "$cluster_containers$cluster_volumes$(list_images)$(list_user_files)" ] && [ ! -e $spec ]; then
        say "there is no small cluster to uninstall; if Docker is slow, see docs/how-to/troubleshoot.md#docker-is-slow-after-an-uninstall"
        return
    fi
    plugin_volumes=$(list_plugin_volumes)
    refuse_volumes_in_use
    explain_uninstall
    $is_confirmed || confirm_uninstall

    trap 'warn "the uninstall is not complete; run \`$self uninstall\` again"' EXIT
    trap 'exit 130' HUP INT TERM
    # Without the agent's list, its volumes cannot be told from those of an agent on the host.
    ! is_agent_installed_on_host || has_volume agent-data || [ ! -e $spec ] || is_spec_needed=true
    # Only a container can act as root, and `docker system prune --all` may have removed the image.
    has_image strongroom-agent || { [ -z "$cluster_containers$cluster_volumes" ] && [ ! -e $spec ]; } || build_images
    if has_image strongroom-agent; then
        say "removing the plugin from Docker"
        remove_containers
        forget_plugin_volumes
        say "erasing the mounted files and the keys"
        remove_files_of_root
        erase_keys
    else
        warn "without the image strongroom-agent, mounted values and Docker's hidden volumes were not checked; if you removed the cluster by hand, see docs/how-to/troubleshoot.md#docker-is-slow-after-an-uninstall"
    fi
    say "removing the rest"
    for network in $(list_networks); do docker network rm "$network" >/dev/null; done
    for volume in $cluster_volumes; do docker volume rm "$volume" >/dev/null; done
    remove_user_files
    remove_images
    trap - EXIT
    explain_what_stays
}
