"""`secret import` refuses an encrypted file, and suggests a decryption command that works."""

import json
import os
import re
import shlex
import subprocess
import textwrap
from pathlib import Path

import pytest

from tests.harness.clusters.dev import STRONGROOM, TIMEOUT_S, WITHOUT_ROOT, new_user

TOOLS = [Path(__file__).parents[3] / ".tools" / name / "bin" for name in ("sops", "ansible", "age")]
PRELUDE = f"""
export PATH=$PATH:{shlex.quote(os.pathsep.join(map(str, TOOLS)))} LC_ALL=C.UTF-8
[ -e KEY ] || age-keygen -o KEY 2>/dev/null
export SOPS_AGE_KEY_FILE=KEY SOPS_AGE_RECIPIENTS=$(age-keygen -y KEY)
export ANSIBLE_VAULT_PASSWORD_FILE=KEY
"""
ANSIBLE = "ansible-vault encrypt --output - plain"
AGE = "age --recipient $SOPS_AGE_RECIPIENTS plain"
PGP = "gpg --batch --passphrase '' --quick-gen-key shop future-default; gpg -e -r shop <plain"

PEM = subprocess.check_output(["openssl", "genpkey", "-algorithm", "ed25519"], text=True)
VALUES = {
    "pem": PEM,
    "hash": "tiger #7 lily",
    "signs": 'pa$$w"ord\\t $HOME ä',
    "number": "1234567890123456789",
}
"""The values that the service must receive. The import skips each file's extra empty entry."""
YAML = f"""---
# a comment
empty:
pem: |
{textwrap.indent(PEM, "  ")}
hash: "tiger #7 lily"
signs: &signs '{VALUES["signs"]}'
number: {VALUES["number"]}
"""
WITH_EMPTY = {"empty": "", **VALUES}
COMPOSE_ENV = "".join(f"{key}='{value}'\n" for key, value in WITH_EMPTY.items())
SOPS_ENV = "\n".join(f"{key}={value}".replace("\n", "\\n") for key, value in WITH_EMPTY.items())
MANIFEST = json.dumps(
    {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "web"}, "stringData": WITH_EMPTY}
)
NESTED = json.dumps({"SECTION": {"KEY": PEM}})


def build_sops_command(form):
    return f"sops --encrypt --input-type {form} --output-type {form} plain"


FILES = {
    # name: (the command that encrypts, the plain text, the service's files)
    "sops.yaml": (build_sops_command("yaml"), YAML, VALUES),
    "sops.yaml.enc": (
        build_sops_command("yaml"),
        YAML + "---\nsecond: x\n",
        {**VALUES, "second": "x"},
    ),
    "sops.json": (build_sops_command("json"), json.dumps({**VALUES, "empty": None}), VALUES),
    "sops.env": (build_sops_command("dotenv"), SOPS_ENV, VALUES),
    "sops.env.production": (build_sops_command("binary"), COMPOSE_ENV, VALUES),
    "sops.pem": (build_sops_command("binary"), PEM, {"NAME": PEM}),
    "sops.ini": (build_sops_command("ini"), "[SECTION]\nKEY = pa$$word\n", {"NAME": "pa$$word"}),
    "manifest.yaml": (build_sops_command("yaml"), MANIFEST, VALUES),
    "nested.yaml": (build_sops_command("yaml"), NESTED, {"NAME": PEM}),
    "nested.json": (build_sops_command("json"), NESTED, {"NAME": PEM}),
    "vault": (
        ANSIBLE,
        YAML + "alias: *signs\nraw: !unsafe 'a{%b'\n",
        {**VALUES, "alias": VALUES["signs"], "raw": "a{%b"},
    ),
    "vault.env": (ANSIBLE, COMPOSE_ENV, VALUES),
    "folder/password": (ANSIBLE, "tiger #7", {"NAME": "tiger #7"}),
    "shop.yml.age": (AGE, YAML, VALUES),
    "shop.env.gpg": (PGP, COMPOSE_ENV, VALUES),
}


@pytest.fixture
def user(tmp_path_factory):
    if not all(map(Path.is_dir, TOOLS)):
        pytest.skip("SOPS, Ansible or age is missing; run `make part-other-software`")
    with new_user(tmp_path_factory.mktemp("home")) as made:  # short enough for gpg's socket
        yield made


def run_script(user, script, *wrapper):
    process = user.start(*wrapper, "bash", "-o", "pipefail", "-ec", PRELUDE + script)
    _, errors = process.communicate(timeout=TIMEOUT_S)
    assert process.returncode == 0, errors.decode()
    return errors.decode()


def encrypt_and_import(user, name, encrypt, plain):
    """Encrypt the text `plain` into the file `name` with the shell command `encrypt`. Run `secret
    import` on that file, or on its folder if `name` includes one. The import must fail; return its
    error message.
    """
    (user.home / "plain").write_text(plain)
    source = Path(name).parts[0]
    return run_script(
        user, f"mkdir folder; {encrypt} >{name}; rm plain; ! {STRONGROOM} secret import {source}"
    )


@pytest.mark.parametrize("name", FILES)
def test_suggested_decryption_command_imports_the_exact_values(user, name):
    encrypt, plain, expected = FILES[name]
    refusal = encrypt_and_import(user, name, encrypt, plain)
    (advice,) = re.findall(r"`([^`]* \| strongroom [^`]*)`", refusal)
    script = advice.replace("FILE", name)
    if "secret create" in advice:
        script += "; strongroom service create shop --secret NAME"
    else:
        script += " --service shop"
    script += "; mkdir got; cp -L $STRONGROOM_DEV/secrets/shop/* got"
    errors = run_script(user, script, *WITHOUT_ROOT, STRONGROOM, "dev", "--")
    delivered = {file.name: file.read_bytes().decode() for file in (user.home / "got").iterdir()}
    assert delivered == expected
    assert "may not be the secret" not in errors


def test_import_refuses_inline_ansible_vault_values_without_suggesting_how_to_decrypt_them(user):
    encrypt = "ansible-vault encrypt_string --stdin-name password <plain"
    refusal = encrypt_and_import(user, "vars.yml", encrypt, "tiger")
    assert "check the decrypted values" in refusal
    assert "| strongroom" not in refusal
