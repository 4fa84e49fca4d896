"""The lab's terminal output: prints explanations, and runs and displays commands."""
