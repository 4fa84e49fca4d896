# Part of ./small-cluster: adds a database's hook, and gives the manager what its stored hooks need.
#
# A hook needs the databases' network, and a client program in the manager's image. STRONGROOM_HOOK_CLIENTS in .env says
# both. A new clone lacks that file, and a restore brings other hooks, so the store has the last word.

has_hooks() { [ -n "${STRONGROOM_HOOK_CLIENTS+set}" ] || grep -qs '^STRONGROOM_HOOK_CLIENTS=' "$settings/.env"; }

add_hook_clients() { # types of hooks; the setting is saved only once the image can be built with it
    clients=${STRONGROOM_HOOK_CLIENTS-$(sed -n 's/^STRONGROOM_HOOK_CLIENTS=//p' "$settings/.env" 2>/dev/null | tail -n 1)}
    for client in $(printf '%s\n' "$@" | sed -nE 's/^(postgresql|mariadb).*/\1-client/p'); do
        case ,$clients, in *",$client,"*) ;; *) clients=$clients${clients:+,}$client ;; esac
    done
    export STRONGROOM_HOOK_CLIENTS="$clients"
    ! grep -qsxF "STRONGROOM_HOOK_CLIENTS=$clients" "$settings/.env" || return 0
    are_images_built=false has_new_hook_clients=true
    build_images
    others=$(grep -sv '^STRONGROOM_HOOK_CLIENTS=' "$settings/.env") || true
    printf '%s\n' ${others:+"$others"} "STRONGROOM_HOOK_CLIENTS=$clients" >"$settings/.env" ||
        warn "add the line STRONGROOM_HOOK_CLIENTS=$clients to $settings/.env"
}

recover_hook_clients() { # only a manager that serves can tell
    types=$(in_manager strongroom hook ls --admin-socket 2>/dev/null | awk '$NF == "store" { print $2 }')
    [ -z "$types" ] || add_hook_clients $types
}

run_hook_step() { # mount, then the arguments of hook_steps.py; no log, because it prints a password
    step_mount=$1
    shift
    docker run --rm --interactive --log-driver none --network none --userns host --read-only --user 0:0 --ulimit core=1 \
        --cap-drop ALL --cap-add DAC_OVERRIDE --security-opt label=disable --mount "$step_mount" ${step_flags:-} \
        strongroom-manager python3 -c "$(cat "$here/hook_steps.py")" "$@"
}

move_hook_files() { # up to 0.9.0, the hooks were files in a volume
    docker volume inspect "${project}_hook-files" >/dev/null 2>&1 || return 0
    if (step_flags="--mount type=volume,source=${project}_m1-run,target=/run/strongroom,volume-nocopy" &&
        run_hook_step "type=volume,source=${project}_hook-files,target=/hooks" move /hooks </dev/null); then
        docker volume rm "${project}_hook-files" >/dev/null || true
        say "the hooks have moved into the store, and their files are erased"
    else
        warn "that hook does not work, and its files stay in the volume ${project}_hook-files; add it again with \`$self hook --key $(quoted "$key") NAME.toml\`"
    fi
}

provide_for_hooks() { # once the manager serves
    move_hook_files
    has_new_hook_clients=false
    recover_hook_clients
    $has_new_hook_clients || return 0
    say "restarting the manager with what its hooks need"
    start_manager
    [ "$state" != locked ] || unlock
}

describe() { # step, further arguments
    describe_step=$1
    shift
    run_hook_step "type=bind,\"source=${description%/*}/\",target=/source,readonly" "$describe_step" "/source/${description##*/}" "$@"
}

add_copy() ( # password_file; the command sees only the working directory and that of the copy
    copy=$(mktemp -d)
    trap 'rm -rf "$copy"' EXIT
    describe copy "${description%/*}/" "$1" >"$copy/$hook_name.toml" </dev/null
    cd "${description%/*}/" && strongroom hook add --untested "$copy/$hook_name.toml"
)

# The hook is stored before its test, so that the store has the role's password even if the test fails.
add_hook_with_role() {
    plan=$(strongroom hook ls --format json </dev/null | describe role)
    first_line=$(printf '%s\n' "$plan" | head -n 1)
    has_login=${first_line% *} password=${first_line#* }
    # With the stored password: a change that the manager refuses must not reach the database.
    ! $has_login || output=$(add_copy '(stored)' 2>&1 </dev/null) || fail "${output##*error: }"
    # The official image admits its first user on the local socket.
    is_new=$(printf '%s\n' "$plan" | tail -n +2 | docker exec --interactive "$host" \
        sh -c 'exec psql -X -q -w -A -t -v ON_ERROR_STOP=1 -v VERBOSITY=terse -U "${POSTGRES_USER:-postgres}" postgres') ||
        fail "the hook's role was not created in $host; name another user, or create the role yourself and write password_file = \"-\""
    [ "$is_new" != t ] || printf '%s\n' "$password" | add_copy - >/dev/null
    strongroom hook test "$hook_name"
}

hook() {
    [ $# = 1 ] && [ -z "$recovery_key" ] || fail "hook takes one description, such as shop.toml; see \`$self --help\`" 2
    [ -f "$1" ] || fail "there is no file $1; see docs/how-to/small-cluster.md#hooks"
    [ -n "$(container_of m1 --all)" ] || fail "there is no small cluster; run \`$self start --key $(quoted "$key")\`"
    description=$(realpath -- "$(dirname -- "$1")")/${1##*/}
    hook_name=$(basename -- "$1" .toml)
    { # standard input may have the hook's password
        build_images # the steps need this checkout's modules
        fields=$(describe check) # before the manager is restarted
        set -- $fields
        secret=$1 host=$2 generates=$4
        docker ps --format '{{.Names}}' --filter network=$hook_network | grep -qxF -- "$host" ||
            fail "address names no running container on the network $hook_network; see its name in \`docker ps\`, and in its project run \`strongroom compose adopt --apply --hook-network SERVICE\` and \`docker compose up -d\`"
        add_hook_clients "$3"
        start
        strongroom secret inspect "$secret" >/dev/null
    } </dev/null
    if $generates; then add_hook_with_role; else strongroom hook add "$description"; fi
    # It would repeat the test's warnings.
    output=$(strongroom secret update "$secret" --generate password --hook "$hook_name" 2>&1) ||
        fail "the hook is not attached: ${output##*error: }"
    say "hook $hook_name now changes the password whenever you run: strongroom secret rotate $secret --generate"
    ! $wants_rotation || strongroom secret rotate "$secret" --generate
}
