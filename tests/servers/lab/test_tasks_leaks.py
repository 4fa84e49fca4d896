"""detect-secrets behaves as the Kubernetes leak exercise says, whichever keys are generated."""

import json
import random
import string
import subprocess
import sys

from strongroom.lab.tasks.leaks import kubernetes_manifest, leak

ALPHABET = string.ascii_letters + string.digits + "-_"


def test_detect_secrets_finds_a_key_in_a_kubernetes_secret_but_misses_a_key_in_a_job(tmp_path):
    """A lab exercise hides random keys in two Kubernetes manifests, and tells students that
    detect-secrets finds only the one in the Secret. That must be true for any key, so the test
    tries every first character, and both low and high entropy.
    """
    draw = random.Random(0)
    keys = [first + "".join(draw.choices(ALPHABET, k=39)) for first in ALPHABET]
    keys += ["a" * 40, "-" * 40, ALPHABET[:40]]
    for number, key in enumerate(keys):
        leak.write_files(tmp_path / str(number), kubernetes_manifest.LEAK.load_files([key, key]))
    scan = [sys.executable, "-m", "detect_secrets", "scan", "--all-files", "--no-verify"]
    results = json.loads(subprocess.check_output(scan, cwd=tmp_path))["results"]
    assert set(results) == {f"{number}/shop/secret.yaml" for number in range(len(keys))}
