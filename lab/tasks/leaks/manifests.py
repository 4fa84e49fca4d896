"""A minimal Kubernetes simulator, which runs each workload's command once with its Secrets.

The lab may lack the permission to mount, so each volume is only a temporary directory. The command
runs in a copy of the learner's files. In that copy, each `mountPath` is rewritten to point to the
temporary directory.
"""

import base64
import re
import shutil
import tempfile
from pathlib import Path
from typing import Any, NotRequired, TypedDict

import msgspec
import yaml

from strongroom.lab.tasks.leaks.deployment import Deployment
from strongroom.lab.terminal.shell import Done

Manifest = dict[str, Any]
Secrets = dict[str, dict[str, str]]

_SUPPORTED = (
    "the lab supports `value`, `secretKeyRef`, `secretRef`, and volumes of the kinds `secret` and "
    "`emptyDir`"
)


class _Source(TypedDict):
    secretRef: Manifest


class _Mount(TypedDict):
    name: str
    mountPath: str


class _Container(TypedDict):
    command: list[str]
    env: NotRequired[list[Manifest]]
    envFrom: NotRequired[list[_Source]]
    volumeMounts: NotRequired[list[_Mount]]


class _Pod(TypedDict):
    """The fields of a Kubernetes pod spec that learners edit.

    Manifests are validated against this type, so that an error message can name the invalid field.
    """

    containers: list[_Container]
    volumes: NotRequired[list[Manifest]]


def apply(deployment: Deployment, secrets: Secrets, kinds: tuple[str, ...]) -> None:
    """Simulate `kubectl apply` for the learner's Kubernetes manifests.

    `kinds` selects the workloads to run, such as "Deployment" and "CronJob". Each kind must make a
    payment through the third party's API. Problems are recorded in `deployment`.

    `secrets` holds the Kubernetes Secrets that already exist. A manifest can replace them.
    """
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
        deployment.faults.append(
            f"the manifests cannot be applied: {error} is missing; {_SUPPORTED}"
        )
    except AttributeError, TypeError:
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
    try:
        msgspec.convert(pod, _Pod)
    except msgspec.ValidationError as error:
        advice = f"check the {workload['kind']}'s indentation and `-`"
        raise ValueError(f"{advice}: {error}; {_SUPPORTED}") from None
    for container in pod["containers"]:
        with tempfile.TemporaryDirectory(dir=deployment.lab.layout.private) as root:
            paths = _mount(Path(root), container, pod.get("volumes", []), secrets)
            variables = _resolve_variables(container, secrets)
            done = _run_container(deployment, Path(root, "shop"), container, variables, paths)
        log = f"{workload['kind'].lower()}.log"
        deployment.public[log] = done.said
        if done.code:
            fault = f"the command of the {workload['kind']} fails; see `public/{log}`"
            deployment.record_failed_payment(fault)


def _mount(
    root: Path, container: Manifest, volumes: list[Manifest], secrets: Secrets
) -> dict[str, str]:
    """Simulate a container's volume mounts, by writing each volume to a directory under `root`.

    Return a mapping from each `mountPath` in the manifest to the path that replaces it.
    """
    by_name = {volume["name"]: volume for volume in volumes}
    paths = {}
    for number, mount in enumerate(container.get("volumeMounts", [])):
        directory = root / f"volume-{number}"
        directory.mkdir()
        for name, value in _read_volume(by_name[mount["name"]], secrets).items():
            if not (directory / name).resolve().is_relative_to(directory.resolve()):
                raise ValueError(f"the path `{name}` is outside its volume")
            (directory / name).parent.mkdir(parents=True, exist_ok=True)
            (directory / name).write_text(value)
        if not mount["mountPath"].strip("/"):
            raise ValueError("a volume cannot be mounted at `/`")
        paths[mount["mountPath"].rstrip("/")] = str(directory / mount.get("subPath", ""))
    return paths


def _read_volume(volume: Manifest, secrets: Secrets) -> dict[str, str]:
    if "emptyDir" in volume:
        return {}
    values = secrets[volume["secret"]["secretName"]]
    return {
        item["path"]: values[item["key"]] for item in volume["secret"].get("items", [])
    } or values


def _run_container(
    deployment: Deployment,
    image: Path,
    container: Manifest,
    variables: dict[str, str],
    paths: dict[str, str],
) -> Done:
    """Copy the learner's `shop/` directory to `image`, and run the container's command there.

    `variables` is the container's environment. `paths` maps each `mountPath` to the directory that
    simulates the volume. Each `mountPath` is rewritten in the copied files, the command and the
    environment.
    """
    mounted = "|".join(map(re.escape, sorted(paths, key=len, reverse=True)))

    def relocate(text: str) -> str:
        pattern = rf"(?<![\w./])({mounted})(?![\w.-])"
        return re.sub(pattern, lambda found: paths[found[0]], text) if paths else text

    def expand(word: str) -> str:
        return re.sub(r"\$\((\w+)\)", lambda found: variables.get(found[1], found[0]), word)

    shutil.copytree(deployment.shop, image)
    for name, content in deployment.read_shop().items():
        text = relocate(content.decode(errors="surrogateescape"))
        (image / name).write_bytes(text.encode(errors="surrogateescape"))
    command = [relocate(expand(word)) for word in container["command"] + container.get("args", [])]
    environment = {name: relocate(expand(value)) for name, value in variables.items()}
    return deployment.run(command or ["true"], environment, image)


def _refuse_stray_variables(fields: Manifest, kind: str) -> None:
    """Raise ValueError if a container's setting was placed outside the container.

    This catches a wrongly indented `env`, `envFrom` or `volumeMounts` in `fields`. `kind` names the
    workload in the message.
    """
    for name, value in fields.items():
        if name in {"env", "envFrom", "volumeMounts"}:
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
