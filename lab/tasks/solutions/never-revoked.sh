# Ask the third party which keys work. The shop uses key 2, but key 1 is still
# valid, and its number of calls keeps growing.
third-party list
#> NUMBER  BEGINS WITH  STATE    CALLS
#> 1       ...          valid    ...
#> 2       ...          valid    ...

# Those calls are the thief's. Revoke the key now, even if something else
# depends on it.
third-party revoke 1
#> key 1 is revoked

# Look for other programs that read a key. The nightly job has its own copy of
# the old one, in a hidden directory.
grep -r key jobs
#> jobs/nightly.sh:key = open(".report/token").read().strip()

# Give the job a key of its own, so that the next rotation affects only one
# program. Then test the job.
rm jobs/.report/token
third-party issue jobs/.report/token
bash jobs/nightly.sh
#> the report is written
