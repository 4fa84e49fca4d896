# What operators and their scripts type with the previous release, one command after the other.
# $JOIN is the manager's join address, $SOCKET its admin socket, n1 the cluster's node.
# The manager has the hook `party` of third_party.py. signing.pub is an SSH key, and image.sig its signature of the
# image $DIGEST. $BACKUP_READER is a `strongroom` that is at least as new as the manager, and so can open its backups.

# who talks to which cluster
strongroom context ls
strongroom context show --format json
strongroom context show --format json | sed -n 's/.*"revision": "\(.*\)"/\1/p' > since
strongroom --context default manager ls -q
strongroom operator add dora --role deployer --label app=web | strongroom operator enrol \
    --manager $JOIN --context dora
strongroom operator add axel --role auditor --output axel.token
strongroom operator enrol --manager $JOIN --context axel --token-file axel.token
strongroom operator ls --format json
strongroom context use dora
strongroom secret ls --format json
strongroom operator ls
strongroom context use default
strongroom context rm axel
strongroom operator rm axel
strongroom operator renew admin --admin-socket $SOCKET --context renewed
strongroom --context renewed status -q

# secrets
printf first > password.txt
# The default of --keep differs between releases, and so would the values that are left.
strongroom secret create db-password password.txt --label app=web --keep 1
printf token | strongroom secret create api-token - --label app=web --keep 3 --overlap 10m \
    --expires 2099-01-31 --format json
strongroom secret create made --generate password --length 40 --rotate-every 30d
strongroom secret create pair --generate ed25519
printf again | strongroom secret create db-password
printf '' | strongroom secret create empty
strongroom secret create db-password password.txt typed-by-mistake
strongroom secret ls
strongroom secret ls -q --filter label=app=web
strongroom secret ls --format json
strongroom secret inspect db-password
strongroom secret inspect nothing --format json
strongroom secret rotation made --format json
strongroom secret label api-token --add tier=1 --add app=api
strongroom secret label api-token --remove tier --format json
strongroom secret update api-token --keep 1 --no-rotate-every

# configs
printf 'listen = 8080\n' | strongroom config create app.toml - --label app=web
strongroom config ls --format json
strongroom config inspect app.toml --format json
strongroom config inspect app.toml --content
strongroom config label app.toml --add tier=1
printf x | strongroom config create short-lived
strongroom config rm short-lived

# services; many clusters stay up, and a health check each second would take a tenth of a core in each
strongroom service create web --secret db-password --config app.toml --uid 23100 --gid 23100 \
    --label app=web
strongroom service create api --secret source=api-token,target=token,mode=0400 --secret made \
    --uid 23101 --gid 23101 --constraint node.labels.zone!=moon --global --certificate --logs \
    --on-change-command /bin/true --health-cmd /bin/true --health-interval 10s --update-parallelism 1 \
    --update-monitor 100ms --format json
# at once, because the first health check changes the task's state after 10 s
strongroom service ps api --format json
printf leased | strongroom secret create leased -
strongroom service create leased --secret source=leased,on-lease-loss=wipe,lease=30s --uid 23103 --gid 23103
strongroom service create nowhere --secret made --uid 23102 --gid 23102 \
    --constraint node.labels.zone==moon --timeout 100ms
strongroom service create web --secret db-password --uid 23100
strongroom service create plain --secret made
strongroom service rm plain
strongroom service ls
strongroom service ls --format json
strongroom service inspect api --format json
strongroom service ps web
strongroom service update web --secret-add made --format json
strongroom service rollback web
strongroom service update web --label-add tier=1 --replicas 1
strongroom service logs api
strongroom service rm nowhere
strongroom secret rm db-password
strongroom config rm app.toml

# rotations
printf second | strongroom secret rotate db-password
printf third | strongroom secret rotate db-password - --format json
strongroom secret rotate made --generate schedule
strongroom secret rotate pair --generate ed25519 --detach
strongroom secret versions db-password
strongroom secret versions db-password --format json
strongroom secret rollback db-password --to 2
strongroom secret where db-password --format json
strongroom secret prune db-password --keep 0 --format json
strongroom service update web --health-cmd /bin/false --health-retries 1 --health-interval 500ms \
    --update-monitor 100ms --update-failure-action pause
strongroom rollout ls --format json
strongroom rollout inspect $(strongroom rollout ls -q | head -n 1) --format json
strongroom rollout rollback $(strongroom rollout ls -q | head -n 1)
strongroom rollout wait $(strongroom rollout ls -q | head -n 1) --timeout 20s

# nodes, tokens, managers
strongroom node label n1 --label-add zone=a
strongroom node ls
strongroom node ls --format json
strongroom node inspect n1 --format json
strongroom node exposure n1 --format json
strongroom node drain n1
strongroom node activate n1
strongroom token create --role worker --ttl 10m --name spare --network 127.0.0.0/8 \
    | strongroom-agent join --name spare --data-dir spare --manager $JOIN
strongroom node rm spare
strongroom token create --role worker --uses 3 --output worker.token
strongroom token ls --format json
strongroom token rm $(strongroom token ls -q)
strongroom token ls
strongroom manager ls --format json
strongroom manager promote n1

# the store and what is on record
strongroom status
strongroom status --format json
strongroom status --admin-socket $SOCKET
strongroom hook ls --format json
strongroom events --since $(cat since) --filter type=secret --filter action=create --format json
strongroom audit query --action secret.create --format json | head -n 1
strongroom audit tail -n 3
strongroom audit verify
strongroom audit verify --format json
strongroom audit export audit.jsonl
strongroom audit verify --checkpoint audit.jsonl.checkpoint
strongroom audit archives --admin-socket $SOCKET --format json

# what is refused
strongroom frobnicate
strongroom --context dora secret rotate made --generate password
strongroom --context dora token create --role worker
strongroom secret create rendered password.txt --template-driver golang
strongroom store migrate --to sqlite --admin-socket $SOCKET
strongroom service rm nothing
strongroom secret rm pair made
strongroom secret rm pair

# a new key; what the old one sealed of the audit is exported soon after
strongroom key rotate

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
$IMPORTER secret import app.env --prefix app- --dry-run --format json
$IMPORTER secret import app.env --prefix app- --format json
printf 'TOKEN=changed\n' > app.env
$IMPORTER secret import app.env --prefix app- --rotate --format json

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
# If the removal has replaced the root key, only this one exports the audit log.
strongroom key rotate --root --again
strongroom ca ls --format json
strongroom sign-on show --format json

# backups
strongroom backup key create --output recovery.key
strongroom backup key ls --format json
printf 'in the\nfull backup\n' | strongroom secret create backed-up -
strongroom --context nightly backup create full.backup --format json
printf '\377\000 in the increment' | strongroom secret rotate backed-up -
strongroom backup create --since full.backup increment.backup
$BACKUP_READER backup verify full.backup increment.backup --recovery-key-file recovery.key --format json
$BACKUP_READER backup verify increment.backup --unlock-key-file bob.key
strongroom backup lost --format json
strongroom --context nightly secret ls

# This rotation stays under way until the services' certificates have expired.
strongroom ca rotate workload --detach

# who can get a secret
strongroom team update blue --group devs:use
strongroom project update blue --closed --format json
strongroom secret access blue-db --format json

# reserved nodes and confined secrets
strongroom token create --role node --reserve team=blue \
    | strongroom-agent join --name reserved --data-dir reserved --manager $JOIN
strongroom node update reserved --reserve team=green --yes --format json
strongroom --context alice node update reserved --reserve team=blue --yes
strongroom node trust reserved --output trust.token
printf "it's confined" | strongroom secret create confined - --confine node.name==n1 --format json
printf 'A={{ secret "confined" | toml }}\n' | strongroom config create confined.toml - --template
strongroom service create confined --secret confined --config confined.toml
strongroom secret update confined --confine node.labels.env==prod --dry-run --format json
strongroom secret update confined --confine node.labels.env==prod
strongroom service ps confined --format json

# signed images
strongroom --context alice operator signing-key add signing.pub --format json
strongroom operator signing-key ls --format json
strongroom secret create for-signed --generate password
strongroom service create signed --secret for-signed --signed-by blue --detach
strongroom image check $DIGEST --service signed
strongroom --context alice image add image.sig --format json
strongroom image check $DIGEST --service signed --format json
strongroom image ls --format json
strongroom image policies --format json
strongroom image withdraw $DIGEST --dry-run --format json

# somebody leaves
strongroom operator add leaver --role admin | strongroom operator enrol --manager $JOIN --context leaver
strongroom --context leaver operator add left-behind --role auditor --output left-behind.token
strongroom context use default
strongroom operator rm leaver --format json
strongroom operator leftovers --format json
strongroom operator accept leaver operator/left-behind

# generated keys, and an urgent rotation
strongroom secret create deploy-key --generate ssh-ed25519
strongroom secret inspect deploy-key --public-key | grep '^ssh-ed25519 '
strongroom secret rotate deploy-key --generate ssh-ed25519 --overlap 0s --on-failure pause --detach

# backups
strongroom backup create signed.backup
$BACKUP_READER backup verify - --unlock-key-file bob.key --format json < signed.backup
$BACKUP_READER backup export signed.backup --unlock-key-file bob.key --secret confined --raw | grep -x "it's confined"
$BACKUP_READER backup export signed.backup --unlock-key-file bob.key --secret confined \
    | $IMPORTER secret import - --prefix copy- --format json
strongroom secret inspect copy-confined --format json
strongroom backup rights ls --format json
strongroom backup rights admit team/blue

# an application's .env file
printf 'DB_PASSWORD=first\nAPI_KEY="two words"\n' > store.env
$IMPORTER secret import store.env --service store --format json
strongroom service inspect store --format json

# fields and base64 in templates
printf '{"user": "ada"}' | strongroom secret create account -
printf '{{ secret "account" | field "user" | base64 }}' | strongroom config create account.conf - --template --format json
strongroom service create account --secret account --config account.conf

# what only a rollback needs
strongroom secret create detached --generate password
strongroom service create detaching --secret account --secret detached
strongroom service update detaching --secret-rm detached
strongroom secret rm detached
strongroom secret rm detached --drop-rollback
strongroom service inspect detaching --format json

# previews, and decisions of root on a manager
strongroom node update n1 --availability drain --dry-run --format json
strongroom backup lost --admin-socket $SOCKET --format json
strongroom backup rights ls --admin-socket $SOCKET --format json

# a URL that follows the password in it
printf 'PASSWORD=first\nURL=postgres://app:${PASSWORD}@db/app\n' > linked.env
$IMPORTER secret import linked.env --service linked --templates --format json
printf second | strongroom secret rotate linked-password - --patience 2m --format json
strongroom secret inspect linked-password --format json
strongroom service inspect linked --format json

# previews of a service's changes
strongroom service update linked --secret-add account --label-add tier=2 --dry-run --format json
strongroom service rollback linked --dry-run
strongroom service update linked --secret-add account
strongroom service rollback linked --dry-run --format json

# a grant is removed as it was given
strongroom team create yellow --grant team=yellow:control --grant env=shared:use
strongroom team update yellow --no-grant env=shared:use --format json
strongroom team rm yellow

# an operator's new certificate
strongroom operator add returning --role auditor | strongroom operator enrol --manager $JOIN --context returning
strongroom operator add returning --again --output again.token
strongroom --context returning secret ls -q
strongroom operator enrol --again --context returning --token-file again.token
strongroom --context returning secret inspect linked-password --format json
strongroom context use default --accept-older-store

# a node gets a manager's address
strongroom-agent join --update-address --manager $JOIN --data-dir reserved

# a rollback to a version that the hook has revoked names its repair
cp -r ../accepted accepted-before
printf first | strongroom secret create revoked - --keep 1 --generate password --rotate-every 30d --hook party
strongroom service create revoked --secret revoked
strongroom secret rotate revoked --generate --overlap 0s --timeout 90s
strongroom secret update revoked --no-hook
strongroom secret rollback revoked --to 1 --format json
strongroom secret update revoked --hook party
strongroom secret rotate revoked --generate --overlap 0s --timeout 90s
strongroom secret inspect revoked --format json
# Other tests compare all credentials that the hook's server accepts.
rm -r ../accepted && mv accepted-before ../accepted

# the lifetime of services' certificates; a reduction stores when the longer ones end
strongroom ca update --service-ttl 2h --format json
strongroom ca update --service-ttl 1h --format json

# a target with Docker's directory
strongroom service create absolute --secret source=account,target=/run/secrets/login \
    --secret source=revoked,target=/run/secrets/spare
strongroom service update absolute --secret-rm /run/secrets/spare
strongroom service inspect absolute --format json

# A new root needs a confirmation. It would end the tokens above, so test_authorities.py gives one.
strongroom ca rotate root --detach

# flat YAML, and an import that waits without --service
printf 'password: first\ntoken: "two words"\n' | $IMPORTER secret import - --from yaml --prefix flat- --format json
strongroom service create flat --secret flat-password --secret flat-token
printf 'password: second\n' | $IMPORTER secret import - --from yaml --prefix flat- --rotate --timeout 30s --format json

# an update without a real difference, and the state of a task
strongroom service update flat --secret flat-token --secret flat-password --format json
strongroom service inspect flat --format json
strongroom service ps flat --format json

# what changed, and an earlier version from a backup
strongroom audit query --caller 127.0.0.1 --action secret.update --format json
$BACKUP_READER backup export signed.backup --unlock-key-file bob.key --secret db-password --version 2 --raw | grep -x second
