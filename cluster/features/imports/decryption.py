"""Advises the command that decrypts a file and imports its exact values.

A pipe has no file name, and YAML or SOPS's own kind of `.env` would be read by compose's rules,
which change some values. So the command must fit the format inside the encrypted file. No command
uses jq, whose version 1.6 rounds long numbers.
"""

import re
from typing import Final

_IMPORT: Final = "strongroom secret import -"
_CREATE: Final = "strongroom secret create NAME -"

_SOPS_TYPE: Final = re.compile(
    rb'^(?:(?P<dotenv>sops_\w++=)|(?P<yaml>sops:)|(?P<ini>\[sops\]))|(?P<json>"sops":)',
    re.MULTILINE,
)
"""Matches the start of SOPS's metadata. The group's name is the file's `--input-type`."""
_SOPS_BINARY: Final = re.compile(rb'\s*+\{\s*+"data":\s*+"[^"]*+",\s*+"sops":')
"""Matches a file that SOPS encrypted as a whole, because it did not know the extension."""
_MANIFEST: Final = re.compile(rb'^apiVersion:|"apiVersion":', re.MULTILINE)
_NESTED: Final = re.compile(rb'":\s*+[\[{]|^[ -]++(?:[^\s#":]++: )?ENC\[', re.MULTILINE)
"""Matches a value below the top level, in SOPS's JSON or YAML."""


def advise_by_name(decrypt_command: str, name: str) -> str:
    """Return the advice for a file that is encrypted as a whole, which hides its format.

    `name` is the file's name, or "" if its content is one value, like that of a file in a folder.
    """
    words = set(name.lower().split("."))
    if "env" in words and not words & {"yaml", "yml", "json"}:
        return f"if it is a .env file, run `{decrypt_command} | {_IMPORT}`"
    if not name or words & {"pem", "key", "crt", "p12"}:
        return f"to store it as one value, run `{decrypt_command} | {_CREATE}`"
    return (
        f"if it is flat YAML or JSON, run `{decrypt_command} | {_IMPORT} --from yaml`, and if it "
        f"is one value, end that pipe with `{_CREATE}`"
    )


def advise_for_sops(content: bytes, name: str) -> str:
    """Return the advice for the `content` of a SOPS file, or "" if SOPS could not decrypt it."""
    metadata = _SOPS_TYPE.search(content)
    if metadata is None:
        return ""
    form = "binary" if _SOPS_BINARY.match(content) else metadata.lastgroup
    # Without both types, SOPS goes by the extension, and fails on a name like `secrets.yaml.enc`.
    sops = f"sops --decrypt --input-type {form} --output-type"
    if form == "binary" or not name:
        return advise_by_name(f"{sops} {form} FILE", name)
    if form == "dotenv":
        return (
            f"run `{sops} json FILE | {_IMPORT} --from yaml`, which keeps quotes and comments in "
            "the values, as SOPS does"
        )
    if _MANIFEST.search(content):
        return f"run `{sops} {form} FILE | {_IMPORT} --from kubernetes`"
    if form == "ini" or _NESTED.search(content, 0, metadata.start()):
        return (
            "no command imports nested values exactly, so store each with "
            f"""`{sops} json --extract '["SECTION"]["KEY"]' FILE | {_CREATE}`"""
        )
    return f"run `{sops} {form} FILE | {_IMPORT} --from yaml`"
