"""`make test-features` checks that Strongroom works with any optional feature deleted."""
