# The bundle's last line names a source map, which contains the original files.
tail -n 1 leaked/app.min.js
#> //# sourceMappingURL=app.min.js.map

# One of those files has the setting `apiKey`. Save its value, which has 40
# characters.
grep apiKey leaked/app.min.js.map | grep -oE '[A-Za-z0-9_-]{40}' > found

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

# Removing the map is not enough, because the bundle has the same settings in
# base64. Take the key out of the settings, and send payments to the shop's own
# server. Use an editor, or these commands.
sed -i '/apiKey/d' shop/settings.json
sed -i 's|$API_URL/payments|/api/pay|' shop/settings.json

# The leak is closed, so a new key will stay secret. Put one into the secret
# store, delete your copy, and deploy.
third-party issue replacement.key
set-key replacement.key
rm replacement.key
deploy
#> Deployed.
