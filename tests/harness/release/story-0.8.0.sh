# What release 0.8.0 added. Typed after story-0.7.0.sh. Store format 7 and `status --check` are in test_format_7.py.

# flat YAML, and an import that waits without --service
printf 'password: first\ntoken: "two words"\n' | strongroom secret import - --from yaml --prefix flat- --format json
strongroom service create flat --secret flat-password --secret flat-token
printf 'password: second\n' | strongroom secret import - --from yaml --prefix flat- --rotate --timeout 30s --format json

# an update without a real difference, and the state of a task
strongroom service update flat --secret flat-token --secret flat-password --format json
strongroom service inspect flat --format json
strongroom service ps flat --format json
