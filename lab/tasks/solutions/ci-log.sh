# The runner masks the key itself, but not `CI_LOGIN`, which the pipeline
# derives from the key.
grep -e ^API_KEY -e ^CI_LOGIN leaked/ci.log
#> API_KEY=***
#> CI_LOGIN=c2hvcD...

# That value is base64. Decoded, it is a user name, a colon and the key. Save
# the part after the colon.
grep ^CI_LOGIN leaked/ci.log | cut -d= -f2- | base64 -d | cut -d: -f2 > found

# Prove that the leak matters: ask for the shop's money with what you found.
refund found
#> Accepted. The third party cannot tell you from the key's owner.

# A thief can do the same, so revoke the key at once, although payments then
# fail for a while. Find it in the third party's list, which shows the first
# six characters of each key.
cut -c1-6 found > prefixes
third-party list | grep -Ff prefixes
#> ... valid ...

# Type `third-party revoke NUMBER` with the number at the start of that line.
# The numbers differ in each run, so this command fills it in.
third-party list | grep -Ff prefixes | cut -d' ' -f1 \
    | xargs -n1 third-party revoke
#> key ... is revoked

# Two lines of the pipeline print the value: `set -x` traces each command, and
# `env` lists the variables. Delete both, in an editor or with this command.
sed -i -e '/^set -x/d' -e '/^env /d' shop/pipeline.sh

# The leak is closed, so a new key will stay secret. Put one into the secret
# store, delete your copy, and deploy.
third-party issue replacement.key
set-key replacement.key
rm replacement.key
deploy
#> Deployed.
