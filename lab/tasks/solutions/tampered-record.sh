# The attacker had no keys, so the changed record no longer passes its
# integrity check. Compare all records with the audit log. (`|| true` only lets
# a script continue after the error.)
strongroom audit verify || true
#> wrong        secret...: ...

# The line `wrong` begins with the kind: `secret` for a secret's metadata, or
# `secret-value` for its value. The lab chooses one at random. Type
# `echo KIND > found`, or let this command copy the kind from the JSON report.
strongroom audit verify --format json | grep '"kind":' | cut -d'"' -f4 \
    | sort -u > found
