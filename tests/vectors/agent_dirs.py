"""The agents' data directories that releases wrote, and what they were given to store.

A directory has only those files, and a volume only those options, that its release knew.
"""

import json
from pathlib import Path

from strongroom.cluster.protocol.wire import SigningPolicy, TeamSignatures

HERE = Path(__file__).parent
AGENT_DIRS = {
    saved["version"]: saved["files"]
    for saved in (json.loads(path.read_text()) for path in sorted(HERE.glob("agent_dir_v*.json")))
}
"""The content of each file, by release."""

JOIN_ADDRESS, SESSION_ADDRESS = "192.0.2.1:7001", "192.0.2.2:7002"
VOLUMES = {
    "shop_web": {"service": "web", "uid": "33", "mode": "0440", "signal": "HUP"},
    "shop_db": {"service": "db", "label": "team=blue"},
}
POLICY = SigningPolicy(
    (TeamSignatures("blue", ("sha256:" + "a" * 64,), ("sha256:" + "b" * 64,), is_complete=True),),
    incarnation="first",
)
