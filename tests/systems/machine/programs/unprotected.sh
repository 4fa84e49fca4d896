#!/bin/sh
# A hook or health check that fails if the OOM killer would spare it.
test "$(cat /proc/self/oom_score_adj)" -ge 0
