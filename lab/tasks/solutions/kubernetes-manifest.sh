# Start with the scanner. It reports only the manifest of the Secret.
detect-secrets scan --all-files leaked
#>   "results": {
#>     "leaked/secret.yaml": [

# A scanner can miss a key, so search yourself too. The CronJob has a second
# one in the middle of its command.
grep API_KEY leaked/*.yaml
#> leaked/cronjob.yaml: - API_KEY=$(echo ... | base64 -d) python3 pay.py
#> leaked/secret.yaml:  API_KEY: ...

# Both values are base64, and end with two equals signs. Decode them; `echo`
# puts each key on a line of its own.
(grep -o '[^ ]*==' leaked/secret.yaml | base64 -d; echo) > found
(grep -o '[^ ]*==' leaked/cronjob.yaml | base64 -d; echo) >> found

# Prove that the leak matters: ask for the shop's money with what you found.
refund found
#> Accepted. The third party cannot tell you from the key's owner.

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

# The platform creates the Secret from its own store, so the repository does
# not need that manifest.
rm -f shop/secret.yaml

# Take the key out of the CronJob's command, and refer to the Secret as the
# Deployment does. Use an editor, or these commands.
sed -i 's/- API_KEY=.* python3/- python3/' shop/cronjob.yaml
echo '              envFrom: [secretRef: {name: payments}]' >> shop/cronjob.yaml

# The leak is closed, so a new key will stay secret. Put one into the secret
# store, delete your copy, and deploy.
third-party issue replacement.key
set-key replacement.key
rm replacement.key
deploy
#> Deployed.
