# What operators and their scripts type, one command after the other, with the commands of every release.
# $JOIN is the manager's join address, $SOCKET its admin socket, n1 the cluster's node.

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
strongroom secret create db-password password.txt --label app=web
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

# last, because what the old key sealed of the audit is exported soon after
strongroom key rotate
