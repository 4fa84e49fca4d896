# Part of ./small-cluster: notices settings that the cluster has and this checkout lacks.
#
# Git ignores .env and strongroom.override.yml, so a new clone has neither. hooks.sh restores what the hooks need. For the
# other settings, only the user knows whether they were removed on purpose.

is_set() { env | cat - "$settings/.env" 2>/dev/null | grep -qE "^ *(export +)?$1 *="; } # variable

warn_about_lost_port() { # variable, the manager's port, which is also the default
    published=$(docker inspect --format "{{range index .HostConfig.PortBindings \"$2/tcp\"}}{{println .HostPort}}{{end}}" "$manager" | head -n 1)
    [ "${published:-$2}" = "$2" ] || is_set "$1" || compose config | grep -qw -- "$published" ||
        warn "the manager moves from port $published to $2; to keep that port, add the line $1=$published to $settings/.env, and run \`$self start --key $(quoted "$key")\`"
}

warn_about_lost_settings() { # before compose replaces the containers, which are the only evidence
    manager=$(container_of m1 --all)
    [ -n "$manager" ] || return 0
    warn_about_lost_port STRONGROOM_API_PORT 7443
    warn_about_lost_port STRONGROOM_JOIN_PORT 7444
    for bootstrap in $(container_of bootstrap --all); do
        ! docker inspect --format '{{.Config.Cmd}}' "$bootstrap" | grep -q -e '--agents 0' || is_set STRONGROOM_AGENTS ||
            warn "the cluster's agent ran on the host, and now one starts in a container; to prevent that, add the line STRONGROOM_AGENTS=0 to $settings/.env, and run \`$self start --key $(quoted "$key")\`"
    done
    # The newest container: one that an override does not affect is not replaced, and keeps its label.
    files=$(list_cluster_files | head -n 1)
    override=$(printf '%s\n' "$files" | tr , '\n' | grep 'strongroom\.override\.yml$') || return 0
    case $override in /*) ;; *) override=${files%%,*}/$override ;; esac # docker-compose 1.29 records it as given
    [ -e "$settings/strongroom.override.yml" ] ||
        warn "the cluster ran with $override, and now runs without it; to keep those settings, copy that file from your earlier checkout to $settings, and run \`$self start --key $(quoted "$key")\`"
}

list_cluster_files() { # prints the directory and compose files of each of the cluster's containers, the newest first
    docker ps --all --filter "label=com.docker.compose.project=$project" --filter label=com.docker.compose.oneoff=False \
        --format '{{.Label "com.docker.compose.project.working_dir"}},{{.Label "com.docker.compose.project.config_files"}}' |
        grep -E '(^|[/,])strongroom\.yml(,|$)'
}
