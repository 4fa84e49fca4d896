# What release 0.7.0 added. Typed after story-0.6.0.sh.

# the lifetime of services' certificates; a reduction stores when the longer ones end
strongroom ca update --service-ttl 2h --format json
strongroom ca update --service-ttl 1h --format json

# a target with Docker's directory
strongroom service create absolute --secret source=account,target=/run/secrets/login \
    --secret source=revoked,target=/run/secrets/spare
strongroom service update absolute --secret-rm /run/secrets/spare
strongroom service inspect absolute --format json

# A new root needs a confirmation. It would end the tokens of the other stories, so test_format_6.py gives one.
strongroom ca rotate root --detach
