"""Signed images: secrets only for containers whose image a trusted team has signed.

The agent checks the image. If an agent cannot check images, the rules in `delivery` withhold the
secrets from it. This package only supports the commands for managing signatures.

    signatures  who may see a signature
    impact      which containers would lose their files if a signature or a policy changed
"""
