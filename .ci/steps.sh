# Runs commands as steps, one after another or in lanes, and counts their tests. For .ci/run and tools/test_all.sh.
# However the script ends, its last line is "N passed, N failed": the tests that pytest reported, and one failure for
# each step that failed without a failed test.
# shellcheck shell=bash

exec </dev/null
export CI=true # a skipped test is a failure
# On a busy machine a test of real processes can fail by its own fault. What fails runs once more; if it passes
# then, pytest shows the first failure, and the summary names it. A run where many fail is not saved by that.
# The main job, security tests and repeatable tests never run again (see tests/conftest.py).
reruns="--reruns 1 --max-suite-reruns 3 --rerun-show-tracebacks"
export PYTEST_ADDOPTS="$reruns ${PYTEST_ADDOPTS:-}"

keep_going=false
passed=0 failed=0 results=() rerun_tests=()
declare -A command_of=() log_of=() start_of=() # of the running steps, by pid
logs=$(mktemp -d)

count_tests() { # log, pattern of outcomes: their sum in pytest's summary lines
    { grep -aE '^=+ .* in [0-9.]+s.* =+$' "$1" | grep -oE "[0-9]+ ($2)\b" || true; } | awk '{n += $1} END {print n + 0}'
}

start_step() { # limit in seconds, command
    local log
    log=$(mktemp -p "$logs")
    printf '\n== %s (limit %d s)\n' "$2" "$1"
    # timeout passes signals to all processes of the step. On SIGINT, unlike SIGTERM, pytest stops its clusters;
    # bash would have a background command ignore that signal.
    env --default-signal=INT timeout --signal=INT --kill-after=30 "$1" bash -c "$2" >"$log" 2>&1 &
    command_of[$!]=$2 log_of[$!]=$log start_of[$!]=$SECONDS
}

add_result() { # outcome, seconds, command, tests that passed: a row of the closing table
    results+=("$(printf '%-8s %5d s  %s' "$1" "$2" "$3")")
    passed=$((passed + $4))
}

record_step() { # pid, outcome
    add_result "$2" "$((SECONDS - start_of[$1]))" "${command_of[$1]}" "$(count_tests "${log_of[$1]}" passed)"
    mapfile -t -O "${#rerun_tests[@]}" rerun_tests < <(grep -a '^RERUN ' "${log_of[$1]}" | sort -u)
    unset "command_of[$1]"
}

finish_step() { # pid
    local status=0 failures
    wait "$1" || status=$?
    if ((status == 0)); then
        record_step "$1" ok
        return
    fi
    printf '== FAILED with exit code %d: %s\n' "$status" "${command_of[$1]}"
    record_step "$1" FAILED
    failures=$(count_tests "${log_of[$1]}" 'failed|errors?')
    failed=$((failed + (failures ? failures : 1)))
    $keep_going || exit "$status"
}

step() { # limit in seconds, command: run it alone, and show its output as it comes
    start_step "$@"
    local pid=$!
    tail --lines=+1 --follow --sleep-interval=0.1 --pid="$pid" "${log_of[$pid]}" &
    wait $!
    finish_step "$pid"
}

wait_for_steps() { # until at most this many are running
    local pid
    while ((${#command_of[@]} > $1)); do
        sleep 0.5
        for pid in "${!command_of[@]}"; do
            ! kill -0 "$pid" 2>/dev/null || continue
            printf '\n== output of %s\n' "${command_of[$pid]}"
            cat "${log_of[$pid]}"
            finish_step "$pid"
        done
    done
}

lanes() { # how many, limit in seconds, commands: each starts as soon as a lane is free
    local command
    for command in "${@:3}"; do
        wait_for_steps $(($1 - 1))
        start_step "$2" "$command"
    done
    wait_for_steps 0
}

end_run() {
    local status=$? pid
    kill -INT "${!command_of[@]}" 2>/dev/null || true
    for pid in "${!command_of[@]}"; do
        wait "$pid" || true
        record_step "$pid" stopped
    done
    rm -r "$logs"
    ((status == 0 || failed > 0)) || failed=1 # interrupted
    printf '\n== %d s in all\n' "$SECONDS"
    printf '%s\n' "${results[@]}" "${rerun_tests[@]}" "$passed passed, $failed failed"
    exit $((status ? status : failed > 0))
}
trap end_run EXIT
trap 'exit 130' INT
trap 'exit 143' TERM HUP
