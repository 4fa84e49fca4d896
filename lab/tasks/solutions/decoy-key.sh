# The forum has four keys. Compare their first characters with the third
# party's list: only Thursday's key is there. Save it.
cat leaked/forum.txt
#> Thursday, magpie wrote: And again. I get each new one within a minute.
#> API_KEY=...
third-party list
grep -A1 Thursday leaked/forum.txt | grep API_KEY | cut -d= -f2 > found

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

# All three partners had that key, so it does not show who lost it. Send each
# partner a different decoy.
decoy new billing >> shop/billing.env
decoy new shipping >> shop/shipping.env
decoy new support >> shop/support.env
deploy

# The thief tries every key in the stolen copy, so the alert names the partner.
# It is chosen at random in each run.
decoy alerts
#> ...: ALERT, somebody has tried it

# That partner must not get the next key. Delete the line `API_KEY=` from its
# file in an editor, or let these commands look up the name.
decoy alerts | grep ALERT | tail -n 1 | cut -d' ' -f1 > partner
sed -i '/^API_KEY=/d' "shop/$(cat partner).env"

# The leak is closed, so a new key will stay secret. Put one into the secret
# store, delete your copy, and deploy.
third-party issue replacement.key
set-key replacement.key
rm replacement.key
deploy
#> Deployed.
