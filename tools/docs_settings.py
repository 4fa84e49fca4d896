"""Generates the reference for the manager's and the agent's settings from their dataclasses."""

import ast
import dataclasses
import inspect
from itertools import pairwise
from pathlib import Path

from strongroom.agent.config import AgentConfig
from strongroom.cluster.config import Config

_AGENT_TEXTS = {
    "data_dir": "The directory for the node's identity; mode 0700.",
    "run_dir": "The directory for sockets, and for the kernel mounts in `secrets/`.",
    "mounts": "`kernel`: the agent mounts each tmpfs; `given`: it writes into existing volumes.",
    "inodes": "The number of inodes of each kernel mount.",
}


def settings_page() -> str:
    """Return the Markdown page that documents the configuration files of managers and agents."""
    lines = [
        "# Configuration",
        "",
        "The settings of managers and agents. Written by `make docs` from `cluster/config.py` and",
        "`agent/config.py`; do not edit.",
        "",
        "Both programs read a TOML file, which you name with `--config`. Flags override the file:",
        "for example, `--data-dir` overrides `data_dir`. Unknown settings are refused. Settings",
        "are never read from the environment, except that",
        "[`strongroom dev`](../how-to/dev.md#your-own-clusters) moves the",
        "default directories.",
        "A path may start with `~/`, or be relative to the current directory.",
        "",
        "## Manager",
        "",
        "Settings of `strongroom manager run`. Values are strings, but numbers need no quotes.",
        "",
        *_table(Config, {}),
        "",
        "```toml",
        'name = "m1"',
        'advertise = "10.0.0.1"',
        'data_dir = "/var/lib/strongroom"',
        "```",
        "",
        "## Agent",
        "",
        "Settings of `strongroom-agent run`. The flag for `managers` is `--manager`. `size_bytes`,",
        "`inodes` and `budget_bytes` have no flags.",
        "",
        *_table(AgentConfig, _AGENT_TEXTS),
        "",
        "```toml",
        'mounts = "given"',
        'given_root = "/run/strongroom-volumes"',
        'managers = ["10.0.0.1:7443", "10.0.0.2:7443", "10.0.0.3:7443"]',
        "```",
        "",
    ]
    return "\n".join(lines)


def _table(config: type, texts: dict[str, str]) -> list[str]:
    said = {**texts, **_docstrings(config)}
    rows = [
        f"| `{field.name}` | {_default(field)} | {said[field.name]} |"
        for field in dataclasses.fields(config)
    ]
    return ["| setting | default | meaning |", "|---|---|---|", *rows]


def _default(field: dataclasses.Field[object]) -> str:
    match field.default:
        case dataclasses.MISSING:
            return "required"
        case None | ():
            return ""
        case default:
            return f"`{default}`"


def _docstrings(config: type) -> dict[str, str]:
    """Map each field of the dataclass `config` to its docstring, joined into one line."""
    source = Path(inspect.getsourcefile(config) or "").read_text()
    (body,) = (
        node.body
        for node in ast.walk(ast.parse(source))
        if isinstance(node, ast.ClassDef) and node.name == config.__name__
    )
    found = {}
    for field, text in pairwise(body):
        if isinstance(field, ast.AnnAssign) and isinstance(text, ast.Expr):
            name, constant = field.target, text.value
            if isinstance(name, ast.Name) and isinstance(constant, ast.Constant):
                found[name.id] = " ".join(str(constant.value).split())
    return found
