"""Rules for how machines get their certificates, and how the cluster's keys are rotated.

A machine joins with a token, and from then on proves who it is with a certificate. The key that
signs certificates may leak, so it must be replaceable while the cluster runs.

    join_tokens     whether a token admits one more machine; begin here
    token_creators  how a token ends when its creator is removed or demoted
    authorities     the steps in which a new certificate authority replaces the old one
    trust_tokens    the token with which a node that missed a CA rotation gets a new certificate
    root_key        when the root key is replaced, and whether a request for that is a repetition
"""
