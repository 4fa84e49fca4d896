# See which services have received blue's password. Red is one of them.
strongroom secret where blue-password
#> 1  primary  node1  ready  red  ...

# Remove red's access first. If you rotated first, red would receive the new
# password too.
strongroom service update red --secret-rm blue-password
#> detached secret: blue-password

# Red may have kept a copy, so replace the password. The cluster generates the
# new one, and nobody sees it.
strongroom secret rotate blue-password --generate password
#> version 2 on 1 of 1 node in ...
