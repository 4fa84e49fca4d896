# What release 0.4.0 added, typed after story-0.3.0.sh. Store format 4 is in test_sign_on.py.

# an application's .env file
printf 'DB_PASSWORD=first\nAPI_KEY="two words"\n' > store.env
strongroom secret import store.env --service store --format json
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
