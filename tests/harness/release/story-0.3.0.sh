# What release 0.3.0 and store format 3 added, typed after story-0.2.0.sh.
# signing.pub is an SSH key, and image.sig its signature of the image $DIGEST.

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
strongroom backup create format-3.backup
strongroom backup verify - --unlock-key-file bob.key --format json < format-3.backup
strongroom backup export format-3.backup --unlock-key-file bob.key --secret confined --raw | grep -x "it's confined"
strongroom backup export format-3.backup --unlock-key-file bob.key --secret confined \
    | strongroom secret import - --prefix copy- --format json
strongroom secret inspect copy-confined --format json
strongroom backup rights ls --format json
strongroom backup rights admit team/blue
