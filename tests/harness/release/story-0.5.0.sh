# What release 0.5.0 added, typed after story-0.4.0.sh. Store format 5 is in test_format_5.py.

# a URL that follows the password in it
printf 'PASSWORD=first\nURL=postgres://app:${PASSWORD}@db/app\n' > linked.env
strongroom secret import linked.env --service linked --templates --format json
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
