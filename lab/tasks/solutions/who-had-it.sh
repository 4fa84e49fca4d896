# The services that run now are not the whole answer, because the copy may be
# older. The managers record each delivery, so ask for everything that node2
# has received.
strongroom node exposure node2
#> received     4 versions, 4 in use

# With `-q`, the command prints only the names. They include `mail-token`,
# which was taken away from its service, and `night-job-key`, whose service was
# removed.
strongroom node exposure node2 -q | tee found
#> invoice-key
#> mail-token
#> night-job-key
#> twitter-credential
