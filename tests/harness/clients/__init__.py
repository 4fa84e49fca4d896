"""Programs that use the product or its secrets, and judge the result."""
