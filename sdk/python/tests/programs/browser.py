"""`browser.py notebook|board URL`: does in Chromium what a person does first in JupyterLab or TensorBoard."""

import shutil
import sys

from playwright.sync_api import sync_playwright

kind, url = sys.argv[1:]
with sync_playwright() as playwright:
    browser = playwright.chromium.launch(executable_path=shutil.which("chromium"))
    page = browser.new_page()
    page.set_default_timeout(240_000)
    page.goto(url)
    if kind == "notebook":
        page.get_by_text("| Idle").wait_for()
        page.locator(".jp-Cell .cm-content").first.click()
        page.keyboard.press("Shift+Enter")
        page.locator(".jp-OutputArea-output", has_text="the answer is 42").wait_for()
    else:
        page.get_by_text("my_loss").first.wait_for()
