"""A sample service spec, in Strongroom's form and in the form of Docker's API."""

import json

from strongroom.cluster.features.docker_api.service_specs import show_spec

DB = {
    "source": "db", "target": "pw", "uid": None, "gid": 20_009, "mode": "0400", "version": 3,
    "on_lease_loss": "wipe", "lease_s": 60.0, "previous": False, "config": False,
}  # fmt: skip
PRESENT = {
    "references": [{**DB, "source": "site", "target": "site", "config": True}, DB],
    "constraints": ["node.name!=b", "node.name!=a"], "placement_prefs": ["spread=node.labels.z"],
    "replicas": 2, "global": False, "uid": 20_001, "gid": 20_002, "account": "postgres",
    "labels": {"a": "b"}, "on_change": {"signal": "HUP"}, "health": {"process": True},
    "update": {
        "parallelism": 2, "delay_s": 0.1, "canary": 1, "monitor_s": 7.0, "patience_s": 9.0,
        "on_failure": "rollback",
    },
    "certificate": True, "logs": True,
}  # fmt: skip
IDS = {("db", False): "1", ("site", True): "2", ("new", False): "3"}


def build_docker_spec():
    return json.loads(json.dumps(show_spec("web", PRESENT, IDS)))
