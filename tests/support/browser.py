"""Drives Chromium."""

from __future__ import annotations

import os
from pathlib import Path
from urllib.parse import urlencode

import pytest
from selenium import webdriver
from selenium.common.exceptions import StaleElementReferenceException
from selenium.webdriver.chrome.service import Service
from selenium.webdriver.support.expected_conditions import alert_is_present

from tests.support.process import wait_for

CHROMIUM = Path("/usr/bin/chromium")
CHROMEDRIVER = Path("/usr/bin/chromedriver")
needs_chromium = pytest.mark.skipif(
    not (CHROMIUM.exists() and CHROMEDRIVER.exists()),
    reason="no Chromium (Debian: apt-get install chromium chromium-driver)",
)
ARGUMENTS = (
    "--headless=new",
    "--no-sandbox",  # Containers run the tests as root.
    "--disable-gpu",
    "--disable-dev-shm-usage",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--no-first-run",
    "--no-proxy-server",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
    "--force-prefers-reduced-motion",
    "--window-size=1280,900",
)
FIND = """
    return [...document.querySelectorAll(arguments[0])].find(
        (each) => each.checkVisibility() && each.textContent.includes(arguments[1]));
"""
AWAIT_CLICK = """
    window.isClickAwaited = true;
    const arrived = () => (window.isClickAwaited = false);
    arguments[0].addEventListener("click", arrived, { capture: true, once: true });
"""
IS_CLICK_AWAITED = "return window.isClickAwaited"


class Browser:
    """One tab. Each method waits for the element that it needs."""

    def __init__(self, profile):
        options = webdriver.ChromeOptions()
        # With both paths given, Selenium downloads nothing.
        options.binary_location = str(CHROMIUM)
        for argument in (*ARGUMENTS, f"--user-data-dir={profile}"):
            options.add_argument(argument)
        options.set_capability("goog:loggingPrefs", {"browser": "ALL"})
        # Despite the profile, Chromium keeps crash reports and caches in the home.
        homes = dict.fromkeys(
            ("HOME", "XDG_CONFIG_HOME", "XDG_CACHE_HOME"), str(profile)
        )
        service = Service(str(CHROMEDRIVER), env=os.environ | homes)
        self.driver = webdriver.Chrome(options, service)
        self.run = self.driver.execute_script

    def close(self):
        self.driver.quit()

    def go(self, page, **params):
        self.run("location.hash = arguments[0]", f"#/{page}?{urlencode(params)}")

    def find(self, selector, text=""):
        """Return a visible element that contains a text."""
        try:
            return wait_for(
                lambda: self.run(FIND, selector, text), selector, poll_s=0.03
            )
        except TimeoutError as exc:
            page = self.run("return document.body.innerText")[:3000]
            raise AssertionError(f"no {selector} with {text!r} in:\n{page}") from exc

    def click(self, selector, text=""):
        """Click an element, again if a live page has moved it from under the pointer."""

        def attempt():
            try:
                element = self.find(selector, text)
                self.run(AWAIT_CLICK, element)
                element.click()
            except StaleElementReferenceException:  # A live page has been redrawn.
                return False
            # A script would dismiss the alert that the click has opened.
            return alert_is_present()(self.driver) or not self.run(IS_CLICK_AWAITED)

        wait_for(attempt, f"a click on {selector}")

    def texts(self, selector):
        script = "return [...document.querySelectorAll(arguments[0])].map(e => e.textContent)"
        return self.run(script, selector)

    def press(self, *keys):
        """Type into the element that has the focus."""
        self.driver.switch_to.active_element.send_keys(*keys)

    def wait_gone(self, selector):
        wait_for(lambda: not self.texts(selector), f"no {selector}", poll_s=0.03)

    def expect_failures(self, status):
        """Accept the lines that Chromium logs for a response with an error status."""
        assert all(f"status of {status}" in message for message in self.errors())

    def errors(self):
        """Return the console's errors and warnings since the last call."""
        entries = self.driver.get_log("browser")
        return [e["message"] for e in entries if e["level"] in ("SEVERE", "WARNING")]
