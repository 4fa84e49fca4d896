# A clone has every commit of every branch, so read them all. One commit added
# `api.key`, and a forgotten branch has a second key in a script.
git -C shop log --patch --all > history
grep Bearer history
#> +curl -X POST -H "Authorization: Bearer ..." "$1"

# A key has 40 characters. Collect such strings from all lines that a commit
# added.
grep '^+' history | grep -oE '[A-Za-z0-9_-]{40}' > found

# You cannot take back the strangers' copies, so revoke both keys at once, and
# no others. Find them in the third party's list, which shows the first six
# characters of each key.
cut -c1-6 found > prefixes
third-party list | grep -Ff prefixes
#> ... valid ...
#> ... valid ...

# Type `third-party revoke NUMBER` with the number at the start of each line.
# The numbers differ in each run, so this command fills them in.
third-party list | grep -Ff prefixes | cut -d' ' -f1 \
    | xargs -n1 third-party revoke
#> key ... is revoked
#> key ... is revoked

# Tell git to ignore the key's file first, so that the next `git add .` cannot
# publish the new key.
echo api.key > shop/.gitignore

# Now replace the shop's key. The shop reads it only when it starts, so restart
# the shop, and test an order.
rm shop/api.key
third-party issue shop/api.key
shop restart
shop order
#> the order is paid
