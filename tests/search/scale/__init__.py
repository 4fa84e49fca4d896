"""The scale test: thousands of simulated agents against one real manager."""
