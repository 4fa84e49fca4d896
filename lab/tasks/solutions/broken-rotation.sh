# Nobody has the old value in a file, but the cluster keeps the previous
# version of a secret.
strongroom secret versions twitter-credential
#> 1  retired ...
#> 2  primary ...

# Nobody has revoked version 1 at the third party, so it still works. Deliver
# it again.
strongroom secret rollback twitter-credential
#> version 1, rolled back from 2, on 1 of 1 node in ...
