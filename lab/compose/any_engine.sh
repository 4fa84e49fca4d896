#!/bin/sh
# Prepares the lab of docker-compose.yml for a rootless engine, or for Linux before 6.4. These refuse `memlock: -1` or
# the mount option `noswap` before any code of ours runs, so the lab cannot fall back by itself.
#
# It adds any-engine.env to the checkout's .env, which the small cluster does not read. It also removes the containers
# and tmpfs volumes that a failed start left, because compose would use them again. Volumes on disk stay.
set -eu

cd -- "$(dirname -- "$0")/../.."
settings=lab/compose/any-engine.env

fail() {
    printf 'any_engine.sh: error: %s\n' "$1" >&2
    exit 1
}

read_setting() { grep -s "^$1=" .env | tail -n 1; } # name: prints the line of .env that counts

find_project() { # sets `project`
    compose="docker compose"
    $compose version >/dev/null 2>&1 || compose=docker-compose
    resolved=$($compose config) || fail "\`$compose config\` failed. Nothing was changed"
    project=$(printf '%s\n' "$resolved" | sed -n 's/^name: //p' | tr -d "\"'")
    [ -z "$project" ] || return 0
    # docker-compose 1.29 does not print the name.
    project=${COMPOSE_PROJECT_NAME:-$(read_setting COMPOSE_PROJECT_NAME | cut -d = -f 2)}
    project=$(printf %s "${project:-$(basename -- "$(pwd -P)")}" | tr '[:upper:]' '[:lower:]' | tr -cd 'a-z0-9_-')
}

list_containers() { # volumes, further flags of `docker ps`
    users_of=$1
    shift
    for volume in $users_of; do set -- "$@" --filter "volume=$volume"; done
    [ -z "$users_of" ] || docker ps --quiet "$@"
}

remove_failed_start() {
    # A small cluster can have the same project name, but none of its volumes begins with `lab-`.
    volumes=$(docker volume ls --quiet --filter "label=com.docker.compose.project=$project" | grep "^${project}_lab-") ||
        return 0
    with_noswap=$(docker volume inspect --format '{{.Name}} {{.Options}}' $volumes | sed -n 's/ .*,noswap.*//p')
    # Its memory may have the only copy of the unlock key.
    [ -z "$(list_containers "$with_noswap")" ] ||
        fail "the lab is running, so this engine needs no weaker settings. Nothing was changed"
    for container in $({ list_containers "$with_noswap" --all && list_containers "$volumes" --filter status=created; } | sort -u); do
        docker rm "$container" >/dev/null
    done
    [ -z "$with_noswap" ] || docker volume rm $with_noswap >/dev/null
}

add_settings() {
    for line in $(grep -v '^#' $settings); do
        # The empty line ends a last line that has no newline.
        [ "$(read_setting "${line%%=*}")" = "$line" ] || { echo && cat $settings; } >>.env
    done
}

docker version >/dev/null || fail "Docker does not answer; start it, or run this as a user who may use it"
find_project
remove_failed_start
add_settings
echo "The settings are in .env. The lab's keys and secrets can now be swapped to disk."
