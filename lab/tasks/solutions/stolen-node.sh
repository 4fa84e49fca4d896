# Evict the node first, or the thief would receive the new values too.
# That flags every secret that the node had. Here that is one; if you
# gave node2 others, rotate those too.
strongroom node evict node2
#> node node2 is evicted: it gets no more secrets and cannot reconnect
#> twitter-credential ... must be rotated ...

# The eviction does not reach the thief's copy. Only the third party can make
# that credential, number 1, useless. If an earlier attempt leaked more keys,
# revoke those too.
third-party revoke 1
#> key 1 is revoked

# A generated value would not work, because the third party accepts only its
# own keys. Get one there, store it, and delete your copy.
third-party issue new.key
strongroom secret rotate twitter-credential new.key
rm new.key

# Twitter has no node now, because it asks for node2's label.
strongroom service ps twitter
#> ... no node satisfies node.labels.side==right...

# Change twitter's constraint. Changing node1's label instead would move red
# and blue off that node.
strongroom service update twitter --constraint node.labels.side==left
#> settings v2 on 1 of 1 node in ...
