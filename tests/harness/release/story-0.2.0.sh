# What release 0.2.0 and store format 2 added, typed like story-0.1.0.sh: after it, or on an empty cluster.
# The managers have the hook `party` of third_party.py.

# teams and projects
strongroom operator add alice --role member | strongroom operator enrol --manager $JOIN --context alice
strongroom operator add nightly --role backup | strongroom operator enrol --manager $JOIN --context nightly
strongroom context use default
strongroom team create blue --member alice --grant team=blue:control --grant env=shared:use --format json
strongroom team create red --grant team=red:control
strongroom team update red --member alice:view --format json
strongroom team inspect blue --format json
strongroom team rm red
strongroom project create blue --label team=blue --max-secrets 3 --format json
strongroom project update blue --max-services 10
printf 'it is "blue"' | strongroom --context alice secret create blue-db - --label team=blue --format json
printf 'password = {{ secret "blue-db" | json }}\n' \
    | strongroom --context alice config create blue-conf - --template --label team=blue --format json
strongroom --context alice service create blue-web --label team=blue --secret blue-db --config blue-conf
strongroom --context alice secret ls -q
strongroom --context alice team ls --format json
strongroom --context alice secret create unlabelled --generate password
strongroom --context alice secret create blue-key --generate 'key_{h:32}' --label team=blue
strongroom --context alice secret create over-the-limit --generate hex --label team=blue
strongroom project ls --format json

# services
strongroom service ids --format json
strongroom service ids 20000-49999
strongroom service inspect blue-web --format json
strongroom service ps blue-web --format json
strongroom --context alice service create blue-gone --label team=blue --secret blue-key
strongroom --context alice service rm blue-gone
strongroom service names --format json
strongroom token create --role worker --drained --output drained.token
strongroom token ls --format json

# import
printf 'DB_URL=postgres://db/app\nTOKEN="two words"\n' > app.env
strongroom secret import app.env --prefix app- --dry-run --format json
strongroom secret import app.env --prefix app- --format json
printf 'TOKEN=changed\n' > app.env
strongroom secret import app.env --prefix app- --rotate --format json

# a rotation with a hook, which stays in its overlap
strongroom hook ls --format json
strongroom hook test party --format json
printf initial | strongroom secret create hooked - --generate password --rotate-every 30d --hook party --overlap 1d
strongroom service create hooked --secret hooked --certificate
strongroom secret rotate hooked --generate
strongroom secret rotation hooked --format json

# keys and authorities
strongroom key unlock add bob --output bob.key
strongroom key unlock add carol --output carol.key --format json
strongroom key unlock rotate carol --output carol-new.key
strongroom key unlock verify --unlock-key-file carol.key
strongroom key unlock rm carol
strongroom key unlock verify --unlock-key-file bob.key --format json
strongroom key unlock ls --format json
strongroom key rotate --root
strongroom ca ls --format json
strongroom sign-on show --format json

# backups
strongroom backup key create --output recovery.key
strongroom backup key ls --format json
printf 'in the full backup\n' | strongroom secret create backed-up -
strongroom --context nightly backup create full.backup --format json
printf '\377\000 in the increment' | strongroom secret rotate backed-up -
strongroom backup create --since full.backup increment.backup
strongroom backup verify full.backup increment.backup --recovery-key-file recovery.key --format json
strongroom backup verify increment.backup --unlock-key-file bob.key
strongroom backup lost --format json
strongroom --context nightly secret ls

# last, because it stays under way until the services' certificates have expired
strongroom ca rotate workload --detach
