"""Encrypts what a manager stores, so that a stolen disk or backup is useless.

To *seal* is to encrypt and authenticate; to *open* is to check and decrypt. A person's unlock key
opens the manager's seal file, the root key in that file opens the keyring, and the keyring opens
the records. docs/design/keys.md has the whole hierarchy.

    aead         the ciphers and hashes that the other modules use
    envelope     the format of one sealed record; begin here
    keyring      the keys that seal records and hide their names
    unlock       the unlock key, and the seal file on a manager's disk
    offline_key  what unlock keys and recovery keys have in common
"""
