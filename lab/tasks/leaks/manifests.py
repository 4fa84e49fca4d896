"""A stand-in for Kubernetes: runs the command of each workload once, with its variables."""

import base64
from typing import Any, NotRequired, TypedDict

import msgspec
import yaml

from strongroom.lab.tasks.leaks.deployment import Deployment

Manifest = dict[str, Any]
Secrets = dict[str, dict[str, str]]


class _Source(TypedDict):
    secretRef: Manifest


class _Container(TypedDict):
    command: list[str]
    env: NotRequired[list[Manifest]]
    envFrom: NotRequired[list[_Source]]


class _Pod(TypedDict):
    """The fields that learners edit; checked so that an error names its place."""

    containers: list[_Container]


def apply(deployment: Deployment, secrets: Secrets, kinds: tuple[str, ...]) -> None:
    """Run the workloads of these kinds; each must pay. A manifest replaces one of `secrets`."""
    try:
        manifests = _load(deployment)
        secrets = secrets | {
            manifest["metadata"]["name"]: _read_secret(manifest)
            for manifest in manifests
            if manifest["kind"] == "Secret"
        }
        for kind in kinds:
            with deployment.expecting_payment(f"the {kind}"):
                for manifest in manifests:
                    if manifest["kind"] == kind:
                        _run(deployment, manifest, secrets)
    except KeyError as error:
        deployment.faults.append(f"the manifests cannot be applied: {error} is missing")
    except (AttributeError, TypeError):
        deployment.faults.append("a field of a manifest has the wrong type; check the indentation")
    except yaml.YAMLError as error:
        deployment.faults.append(f"the manifests cannot be applied; check the indentation: {error}")
    except ValueError as error:
        deployment.faults.append(f"the manifests cannot be applied: {error}")


def _load(deployment: Deployment) -> list[Manifest]:
    manifests: list[Manifest] = []
    for file in sorted(deployment.shop.glob("*.y*ml")):
        with file.open() as stream:
            manifests += filter(None, yaml.safe_load_all(stream))
    return manifests


def _read_secret(manifest: Manifest) -> dict[str, str]:
    encoded = manifest.get("data") or {}
    values = {name: base64.b64decode(value).decode() for name, value in encoded.items()}
    return values | dict(manifest.get("stringData") or {})


def _run(deployment: Deployment, workload: Manifest, secrets: Secrets) -> None:
    _refuse_stray_variables(workload, workload["kind"])
    pod = workload["spec"].get("jobTemplate", workload)["spec"]["template"]["spec"]
    if "volumes" in pod:
        raise ValueError("the lab mounts no volumes; use `env` or `envFrom`")
    try:
        msgspec.convert(pod, _Pod)
    except msgspec.ValidationError as error:
        raise ValueError(f"check the {workload['kind']}'s indentation and `-`: {error}") from None
    for container in pod["containers"]:
        command = container["command"] + container.get("args", [])
        done = deployment.run(command or ["true"], _resolve_variables(container, secrets))
        log = f"{workload['kind'].lower()}.log"
        deployment.public[log] = done.said
        if done.code:
            fault = f"the command of the {workload['kind']} fails; see `public/{log}`"
            deployment.faults.append(fault)


def _refuse_stray_variables(fields: Manifest, kind: str) -> None:
    """Raise ValueError if variables are set at a level above the containers."""
    for name, value in fields.items():
        if name in {"env", "envFrom"}:
            raise ValueError(
                f"`{name}` of the {kind} is outside its container; indent it like `command`"
            )
        if isinstance(value, dict) and name in {"spec", "jobTemplate", "template"}:
            _refuse_stray_variables(value, kind)


def _resolve_variables(container: Manifest, secrets: Secrets) -> dict[str, str]:
    variables: dict[str, str] = {}
    for source in container.get("envFrom", []):
        variables |= secrets[source["secretRef"]["name"]]
    for variable in container.get("env", []):
        if "valueFrom" in variable:
            reference = variable["valueFrom"]["secretKeyRef"]
            variables[variable["name"]] = secrets[reference["name"]][reference["key"]]
        else:
            variables[variable["name"]] = variable["value"]
    return variables
