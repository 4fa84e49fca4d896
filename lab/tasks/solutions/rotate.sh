# Get a second credential first. The third party now accepts both, so twitter
# keeps working.
third-party issue new.key
#> key 2 is issued, and written to new.key

# Deliver the new value. The command returns when twitter's file has it, so you
# can then delete your copy.
strongroom secret rotate twitter-credential new.key
#> version 2 on 1 of 1 node in ...
rm new.key

# Only now is it safe to revoke the old credential, number 1. If you issued
# others in an earlier attempt, revoke those too.
third-party revoke 1
third-party list
#> NUMBER  BEGINS WITH  STATE    CALLS
#> 1       ...          revoked  ...
#> 2       ...          valid    ...
