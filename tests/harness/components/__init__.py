"""Single real parts of the product, such as a store or a listener, without a cluster."""
