#!/bin/bash
# Stands in for two official images, and takes passwords by their rules, also where those surprise.
#
# PostgreSQL: reads POSTGRES_PASSWORD_FILE as root, then starts again as the server's user. The database is named
# POSTGRES_DB, or else like the user.
#
# Nextcloud (with POSTGRES_HOST): uses PostgreSQL if it has an admin's name and password, and database, user and
# password, each as a variable or a _FILE. Without an admin, those three must be all variables or all files. In every
# other case it runs, and its installer offers SQLite. Source: docker-entrypoint.sh and .config/autoconfig.php in
# github.com/nextcloud/docker, version 34.
set -euo pipefail
export PATH=$PATH:$(echo /usr/lib/postgresql/*/bin)

read_files() { # names of variables
    local name file
    for name; do
        file=${name}_FILE
        [[ -n ${!file:-} ]] || continue
        [[ -z ${!name:-} ]] || { echo "$name and $file exclude each other" >&2; exit 1; }
        printf -v "$name" %s "$(cat "${!file}")"
        export "${name?}"
        unset "$file"
    done
}

are_set() { # names of variables
    local name
    for name; do [[ -n ${!name:-} ]] || return 1; done
}

if are_set POSTGRES_HOST; then
    settings=(POSTGRES_DB POSTGRES_USER POSTGRES_PASSWORD)
    read_files NEXTCLOUD_ADMIN_USER NEXTCLOUD_ADMIN_PASSWORD
    if are_set NEXTCLOUD_ADMIN_USER NEXTCLOUD_ADMIN_PASSWORD || are_set "${settings[@]/%/_FILE}"; then
        read_files "${settings[@]}"
    fi
    if are_set "${settings[@]}"; then
        export PGPASSWORD=$POSTGRES_PASSWORD
        until psql -h "$POSTGRES_HOST" -U "$POSTGRES_USER" -d "$POSTGRES_DB" -Atc "select 'connected'" 2>/tmp/why; do
            sleep 0.2
        done
    else
        echo "no database settings: the installer offers SQLite"
    fi
    exec sleep infinity
fi

read_files POSTGRES_PASSWORD
data=/var/lib/postgresql/data
if [[ $(id -u) == 0 ]]; then
    mkdir -p "$data" /run/postgresql
    chown postgres "$data" /run/postgresql
    chmod 0700 "$data"
    exec setpriv --reuid=postgres --regid=postgres --clear-groups bash "$0"
fi
if [[ ! -e $data/PG_VERSION ]]; then
    are_set POSTGRES_PASSWORD || { echo "a new database needs a password" >&2; exit 1; }
    initdb -D "$data" -U "$POSTGRES_USER" --pwfile=<(echo "$POSTGRES_PASSWORD") --auth-host=scram-sha-256 >/dev/null
    echo "host all all all scram-sha-256" >>"$data/pg_hba.conf"
    database=${POSTGRES_DB:-$POSTGRES_USER}
    [[ $database == postgres ]] || postgres --single -D "$data" postgres <<<"create database \"$database\"" >/dev/null
fi
exec postgres -D "$data" -c listen_addresses='*'
