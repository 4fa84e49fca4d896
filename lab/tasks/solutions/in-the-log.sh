# Find every kind of line that has the key. Besides the debug lines there is an
# error message, so a higher log level would not be enough.
grep Bearer shop.log
#> ... DEBUG POST /payments {'Authorization': 'Bearer ...
#> ... ERROR order of cake failed: no such item, request ...

# Both lines log the request's headers. Delete the debug line, and leave only
# the item in the error message. Use an editor, or these commands.
sed -i '/log.debug/d' shop/shop.py
sed -i 's/, request %s", item, headers/", item/' shop/shop.py

# Now replace the shop's key. The shop reads it only when it starts, so restart
# the shop, and test an order.
rm shop/api.key
third-party issue shop/api.key
shop restart
shop order
#> the order is paid

# The ticket and the log service still have the old key, number 1, so revoke
# it. If an earlier attempt leaked more keys, revoke those too.
third-party revoke 1
#> key 1 is revoked
