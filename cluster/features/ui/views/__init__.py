"""The views of the page, by noun: managers' responses in, the values of each template out."""
