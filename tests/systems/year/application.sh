#!/bin/bash
# The application of the year. For each attempt it logs: kind, run, start, end, exit status, result.
# With DATABASE_URL it only logs in, and must be restarted to see a new password.
run=$EPOCHREALTIME # every run has the same pid, in a namespace of its own
psql=$(ls /usr/lib/postgresql/*/bin/psql | tail -n 1)

login() { "$psql" -XqAtw -c 'SELECT session_user' "${DATABASE_URL:-$(</run/secrets/DATABASE_URL)}"; }
get() { url=$(/usr/local/bin/strongroom-agent get DATABASE_URL) && url=${url#*//} && echo "${url%%:*}"; }

repeat() { # five times a second
    local start result status
    while [[ -z $stop_at ]] || ((SECONDS < stop_at)); do
        sleep 0.2 &
        start=$EPOCHREALTIME result=$("$1" 2>&1) status=$?
        echo "$1 $run $start $EPOCHREALTIME $status ${result//$'\n'/ }" >>/var/log/application
        wait $!
    done
}

if [[ -n $DATABASE_URL ]]; then
    trap 'stop_at=$((SECONDS + 3))' TERM # it drains
else
    repeat get &
fi
repeat login
