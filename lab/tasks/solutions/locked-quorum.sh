# Two of three managers are a majority, so m1 and m2 are enough, but each must
# be unlocked. `unlock` normally waits for a majority, which m1 alone cannot
# reach, so add `--detach`.
strongroom unlock --detach --admin-socket $LAB/m1/admin.sock \
    --unlock-key-file unlock.key

# The second manager completes the majority. The two elect a leader, and
# commands work again.
strongroom unlock --admin-socket $LAB/m2/admin.sock --unlock-key-file unlock.key
#> unlocked

# Without its disk, m3 can never return, but it still counts as a member.
# Remove it, so that a new manager can take its place.
strongroom manager rm m3
#> manager m3 removed
#> strongroom: the remaining managers tolerate no failure...
