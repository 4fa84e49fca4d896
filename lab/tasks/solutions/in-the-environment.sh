# Find out how the vendor got the key. The start script exports it, so the
# monitoring agent inherits it.
cat shop/start.sh
#> export API_KEY="$(cat api.key)"
#> sh monitor.sh &

# Close the leak first, or the vendor gets the new key too. The shop also
# accepts the name of a file, which is no secret. Change the line in an editor,
# or with this command.
sed -i 's/^export API_KEY=.*/export API_KEY_FILE=api.key/' shop/start.sh

# Now replace the shop's key. The shop reads it only when it starts, so restart
# the shop, and test an order.
rm shop/api.key
third-party issue shop/api.key
shop restart
shop order
#> the order is paid

# The vendor still has the old key, number 1, so revoke it. If an earlier
# attempt leaked more keys, revoke those too.
third-party revoke 1
#> key 1 is revoked
