"""Commands and flags that control which nodes get a secret, and how a change reaches them."""
