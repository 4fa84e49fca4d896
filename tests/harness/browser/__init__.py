"""The web page, and Chromium to use it."""
