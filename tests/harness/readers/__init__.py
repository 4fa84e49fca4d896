"""File-watching programs ("readers"), with which tests check that changed secrets are noticed.

A reader knows nothing of the agent. It gets its style and then one argument for each mount: the
paths of its files, joined by commas. Whenever it has read them, it prints that argument and their
contents on one line. It follows each mount independently of the others.
"""
