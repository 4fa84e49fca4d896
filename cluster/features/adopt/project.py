"""A compose project's files, and the configuration that compose itself resolves from them."""

import json
import os
import re
import shlex
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from strongroom.cluster.features.adopt.guard import GUARD_VOLUME
from strongroom.cluster.features.adopt.override import HEADER
from strongroom.cluster.features.imports.dotenv import read_dotenv
from strongroom.cluster.protocol.errors import InvalidRequest, NotFound
from strongroom.cluster.protocol.text import decode_text

Tree = Mapping[str, object]
"""A mapping in compose's configuration."""

TIMEOUT_S: Final = 120.0
_MAIN_NAMES: Final = ("compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml")
_OVERRIDE_NAMES: Final = tuple(
    f"{stem}.override.{suffix}"
    for stem in ("compose", "docker-compose")
    for suffix in ("yml", "yaml")
)
"""The default names of override files. Compose reads the first that exists."""
_SEPARATE_NAME: Final = "compose.strongroom.yaml"
_REFERENCE: Final = re.compile(r"\$\$|\$\{?([A-Za-z_]\w*)", re.ASCII)


@dataclass(frozen=True, slots=True)
class Project:
    """Where a project's files are, and how to run compose on them."""

    program: tuple[str, ...]
    directory: Path
    files: tuple[Path, ...]
    """The user's compose files, without `override`."""
    env_files: tuple[Path, ...]
    """The files, such as `.env`, from which compose substitutes variables."""
    options: tuple[str, ...]
    override: Path
    """The override file that `compose adopt` writes. It may not exist yet."""
    reads_override: bool
    """Whether the user's usual compose command reads the override file."""
    has_file_flags: bool

    def resolve(
        self, override: str = "", *, interpolate: bool = True, ignore_guards: bool = False
    ) -> Tree:
        """Run `compose config` with all profiles enabled, and return the parsed result.

        `override` is the text of an extra compose file, which is applied last. If `interpolate` is
        false, references such as `${NAME}` are left as written.

        An adopted project has *guards*: mounts that make compose fail without the override file.
        Pass `ignore_guards` to prevent that failure.
        """
        definition = f"volumes: {{{GUARD_VOLUME}: {{}}}}" if ignore_guards else ""
        last = "\n---\n".join(filter(None, (override, definition)))
        files = [*map(str, self.files), *(["-"] if last else [])]
        words = [*self.program, *self.options, *(word for file in files for word in ("-f", file))]
        words += ["--profile", "*", "config", "--format", "json"]
        if not interpolate:
            words.append("--no-interpolate")
        output = run_program(words, self.directory, last.encode())
        exists = self.override.exists()
        if output is None and override:
            raise InvalidRequest(
                "compose does not accept the override; it needs compose 2.24.4 or later"
                + (f", and `{self.command_line()} config --quiet` must pass" if exists else "")
            )
        if output is None:
            raise InvalidRequest(
                "compose cannot resolve the project, and its message may quote a value; to see "
                f"it, run `{self.command_line(with_override=exists)} --profile '*' config --quiet`"
            )
        return parse_configuration(output, unescape=interpolate)

    def command_line(self, *, with_override: bool = True) -> str:
        """Return `docker compose` with the flags that the user needs for this project.

        The command is meant to be run in the project's directory.
        """
        files = [*self.files, *([self.override] if with_override else [])]
        words = [*self.program, *self.options]
        if self.has_file_flags or (with_override and not self.reads_override):
            words += [word for file in files for word in ("-f", self.display_path(file))]
        return shlex.join(words)

    def display_path(self, path: Path) -> str:
        """Return a path for messages: relative, if it is in the project."""
        return str(
            path.relative_to(self.directory) if path.is_relative_to(self.directory) else path
        )


def find_project(
    directory: Path, files: Sequence[str], env_files: Sequence[str], name: str
) -> Project:
    """Return the project that compose would use in `directory` with these flags."""
    if not directory.is_dir():
        raise NotFound("DIR is not a directory; name a compose file with -f")
    directory = directory.resolve()
    variables = [directory / file for file in env_files]
    named = [directory / file for file in files or _listed_files(variables or [directory / ".env"])]
    found = [Path(os.path.normpath(path)) for path in named] or _default_files(directory)
    own = [path for path in found if not _is_override(path)]
    if not own:
        raise NotFound("there is no compose file here; name the project's directory, or use -f")
    if missing := [path for path in (*own, *variables) if not path.is_file()]:
        raise NotFound(f"there is no file {missing[0]}")
    home = own[0].parent
    override = next((path for path in found if path not in own), None)
    if override is not None and override != found[-1]:
        raise InvalidRequest(
            f"{override.name} must be the last of the compose files; move it there"
        )
    if override is None:
        written = [home / file_name for file_name in (_SEPARATE_NAME, *_OVERRIDE_NAMES)]
        override = next(filter(_is_override, written), None)
    if override is None and not named and len(own) == 1:
        override = own[0].with_suffix(f".override{own[0].suffix}")
    override = override or home / _SEPARATE_NAME
    if os.path.lexists(override) and not _is_override(override):
        raise InvalidRequest(f"{override} exists, and is not from this command; rename it first")
    options = [word for path in variables for word in ("--env-file", str(path))]
    is_automatic = not named and len(own) == 1 and override.name in _OVERRIDE_NAMES
    return Project(
        program=find_compose(),
        directory=home,
        files=tuple(own),
        env_files=tuple(variables or filter(Path.is_file, [home / ".env"])),
        options=(*(["-p", name] if name else []), *options),
        override=override,
        reads_override=override in found or is_automatic,
        has_file_flags=bool(files),
    )


def read_text(path: Path) -> str:
    """Return the text of a compose file or env file. Raises InvalidRequest unless it is UTF-8."""
    return decode_text(path.read_bytes(), path)


def _is_override(path: Path) -> bool:
    return path.is_file() and HEADER in read_text(path)


def _default_files(directory: Path) -> list[Path]:
    main, override = (
        [directory / name for name in names if (directory / name).is_file()][:1]
        for names in (_MAIN_NAMES, _OVERRIDE_NAMES)
    )
    return main + override if main else []


def _listed_files(env_files: Sequence[Path]) -> list[str]:
    """Return the paths in the COMPOSE_FILE variable, from the environment or `env_files`."""
    settings = {}
    for path in filter(Path.is_file, env_files):
        text = read_text(path)
        if "COMPOSE_FILE" in text:
            for entry in read_dotenv(text, ("COMPOSE_FILE", "COMPOSE_PATH_SEPARATOR")):
                settings[entry.key] = entry.value.reveal().decode()
    settings |= os.environ
    listed = settings.get("COMPOSE_FILE", "")
    return listed.split(settings.get("COMPOSE_PATH_SEPARATOR") or ":") if listed else []


def find_compose() -> tuple[str, ...]:
    """Return the command that runs Docker Compose 2 or later. Raises NotFound."""
    found = "it is not installed"
    for program in (("docker", "compose"), ("docker-compose",)):
        version = run_program([*program, "version", "--short"])
        if version is not None and not version.lstrip(b"v").startswith(b"1."):
            return program
        if version is not None:
            found = "docker-compose 1 can neither print JSON nor read the override"
    raise NotFound(
        f"this command needs docker compose 2, and {found}; install it, or move the secrets by "
        "hand as in docs/how-to/compose.md"
    )


def run_program(
    words: Sequence[str], directory: Path | None = None, stdin: bytes = b""
) -> bytes | None:
    """Run compose or docker and return its output, or None if it fails.

    Its error output is discarded, because that may quote secret values.
    """
    try:
        done = subprocess.run(  # noqa: S603  # the user's own compose and docker, without a shell
            words, input=stdin, capture_output=True, cwd=directory, timeout=TIMEOUT_S, check=False
        )
    except OSError, subprocess.TimeoutExpired:
        return None
    return done.stdout if done.returncode == 0 else None


def parse_json(output: bytes) -> object:
    """Parse the JSON output of compose or docker. Raises InvalidRequest."""
    try:
        return json.loads(output)
    except ValueError, RecursionError:
        raise InvalidRequest("compose or docker printed no JSON; is it a current one?") from None


def parse_configuration(output: bytes, *, unescape: bool) -> Tree:
    """Parse the output of `compose config`. With `unescape`, turn each `$$` back into `$`."""
    return mapping(parse_json(output.replace(b"$$", b"$") if unescape else output))


def mapping(value: object, *keys: str) -> Tree:
    """Return the nested mapping `value[keys[0]][keys[1]]...`, or {} if it does not exist."""
    for key in keys:
        value = value.get(key) if isinstance(value, Mapping) else None
    return value if isinstance(value, Mapping) else {}


def sequence(value: object) -> list[object]:
    """Return `value` if it is a list, and otherwise an empty list."""
    return value if isinstance(value, list) else []


def services_of(configuration: Tree) -> dict[str, Tree]:
    """Return the services by name."""
    return {
        name: mapping(service)
        for name, service in sorted(mapping(configuration, "services").items())
    }


def find_guarded(configuration: Tree) -> frozenset[str]:
    """Return the services that mount `GUARD_VOLUME`, which stops compose from starting them."""
    services = services_of(configuration).items()
    return frozenset(
        name for name, service in services if any(map(_is_guard, sequence(service.get("volumes"))))
    )


def without_guards(configuration: Tree) -> Tree:
    """Return a compose configuration without `GUARD_VOLUME` and the mounts of that volume."""
    services = {name: dict(service) for name, service in services_of(configuration).items()}
    for service in services.values():
        mounts = sequence(service.pop("volumes", None))
        if others := [mount for mount in mounts if not _is_guard(mount)]:
            service["volumes"] = others
    volumes = dict(mapping(configuration, "volumes"))
    volumes.pop(GUARD_VOLUME, None)
    return {**configuration, "services": services, "volumes": volumes}


def _is_guard(mount: object) -> bool:
    return mapping(mount).get("source") == GUARD_VOLUME


def environment_of(service: Tree) -> dict[str, str | None]:
    """Return a service's environment variables, with None for those without a value."""
    found = service.get("environment")
    if isinstance(found, list):
        parts = (str(entry).partition("=") for entry in found)
        return {name: value if equals else None for name, equals, value in parts}
    return {name: None if value is None else str(value) for name, value in mapping(found).items()}


def words_of(service: Tree, field: str) -> list[str] | None:
    """Return a service's `field` as a list of words, or None if the field is not set.

    `field` is `entrypoint`, `command` or `healthcheck`.
    """
    found = mapping(service, field).get("test") if field == "healthcheck" else service.get(field)
    return [str(word) for word in found] if isinstance(found, list) else None


def env_files_of(service: Tree, directory: Path) -> list[Path]:
    """Return the existing files that a service lists under `env_file`.

    `service` must be the definition as the user wrote it, before compose resolves variables.
    """
    listed = service.get("env_file")
    entries = [listed] if isinstance(listed, str) else sequence(listed)
    paths = (directory / str(mapping(entry).get("path", entry)) for entry in entries)
    return [Path(os.path.normpath(path)) for path in paths if path.is_file()]


def walk_texts(value: object, path: tuple[str, ...] = ()) -> Iterator[tuple[tuple[str, ...], str]]:
    """Yield (key path, string) for every string in the nested mappings and lists of `value`."""
    if isinstance(value, str):
        yield path, value
    for key, item in mapping(value).items():
        yield from walk_texts(item, (*path, key))
    for item in sequence(value):
        yield from walk_texts(item, path)


def referenced_names(value: object) -> list[str]:
    """Return the names in all `$NAME` and `${NAME}` references anywhere within `value`."""
    return [name for _, text in walk_texts(value) for name in _REFERENCE.findall(text) if name]
