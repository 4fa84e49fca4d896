"""Tests that the lab finds a leaked value after common tools have encoded or compressed it."""

import bz2
import gzip
import io
import lzma
import subprocess
import zipfile
import zlib

import pytest

from strongroom.lab.tasks.decoding import contains

KEY = b"q7-Zr_0aLw9XbT3mKc5VdY8nHs2JfG6pUe4RiO1x"
OTHER = KEY[:-1] + b"y"


@pytest.mark.parametrize(
    "command",
    [
        "cat",
        "base64",
        "base64 -w 10 | sed 's/^/12:00:01 INFO /'",
        r"base64 -w 10 | sed -z 's/\n/\\n/g'",
        "base64 | base64 | base64",
        "base32",
        "basenc --base16",
        "od -An -tx1",
        "od -Ax -tx1z",
        "od -An -tx1 | tr ' ' %",
        r"od -An -tx1 | sed 's/ /\\u00/g'",
        "gzip | base64",
        "gzip | basenc --base64url",
        "base64 | gzip",
        "sed 's/./& /g'",
        "fold -w1 | tac | base64",
        "tr A-Za-z N-ZA-Mn-za-m",
        "iconv -t UTF-16",
    ],
)
def test_encoded_secret_is_found_regardless_of_its_byte_offset(command):
    for shift in range(4):
        plain = b"x" * shift + KEY
        encoded = subprocess.check_output(["sh", "-c", command], input=plain)
        data = b"y" * shift + b"\n" + encoded + b"\nmore"
        assert contains(data, KEY)
    assert not contains(data, OTHER)


def build_zip(data):
    archive = io.BytesIO()
    with zipfile.ZipFile(archive, "w", zipfile.ZIP_DEFLATED) as files:
        files.writestr("first", "nothing")
        files.writestr("second", data)
    return archive.getvalue()


@pytest.mark.parametrize(
    "pack", [gzip.compress, zlib.compress, bz2.compress, lzma.compress, build_zip]
)
def test_compressed_secret_is_found_even_after_corrupt_compressed_data(pack):
    packed = pack(KEY * 9)
    assert KEY not in packed
    assert contains(packed[:12] + b"text" * 9 + packed + b"text", KEY)
