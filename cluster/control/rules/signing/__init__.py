"""Signed images: secrets only for containers whose image a trusted team has signed.

The agent checks the image, and `delivery` keeps secrets from agents that cannot. These rules serve
the operators who manage signatures.

    signatures  who may see a signature
    impact      what a withdrawn signature or a new policy would take from running containers
"""
