# Release 0.6.0 added fields, but no command for operators. Typed after story-0.5.0.sh.

cp -r ../accepted accepted-before

# a rollback to a version that the hook has revoked names its repair
printf first | strongroom secret create revoked - --generate password --rotate-every 30d --hook party
strongroom service create revoked --secret revoked
strongroom secret rotate revoked --generate --overlap 0s --timeout 90s
strongroom secret rollback revoked --to 1 --format json
strongroom secret rotate revoked --generate --overlap 0s --timeout 90s
strongroom secret inspect revoked --format json

# Other tests compare all credentials that the hook's server accepts.
rm -r ../accepted && mv accepted-before ../accepted
