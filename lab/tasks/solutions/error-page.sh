# Read the page that a mistyped order produced. It hides settings whose names
# look secret, but shows a URL with a password in it.
cat leaked/mistyped-order.txt
#> PAYMENTS_URL = http://shop:...@127.0.0.1:.../payments
#> SESSION_KEY = ********

# The key is that password, between `shop:` and `@`. Save it.
grep -o 'shop:[^@]*' leaked/mistyped-order.txt | cut -d: -f2 > found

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

# Visitors need no details of an error. Turn the debug page off, and take the
# exception out of the ordinary page. Use an editor, or these commands.
sed -i 's/^DEBUG = True/DEBUG = False/' shop/server.py
sed -i 's/went wrong: {error}/went wrong./' shop/server.py

# During an outage, an exception also carries the URL into the log. Make its
# message name only the host.
grep connect leaked/server.log
#> ...an order failed: cannot connect to http://shop:...
sed -i 's/{PAYMENTS_URL}/{url.hostname}/' shop/server.py

# The leak is closed, so a new key will stay secret. Put one into the secret
# store, delete your copy, and deploy.
third-party issue replacement.key
set-key replacement.key
rm replacement.key
deploy
#> Deployed.
