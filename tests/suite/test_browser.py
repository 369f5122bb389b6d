"""The browser that other tests use draws a page and runs its scripts."""

import subprocess


def test_the_browser_runs_the_script_of_a_page(browser, tmp_path):
    page = tmp_path / "page.html"
    page.write_text("<p></p><script>document.querySelector('p').textContent = 6 * 7</script>")
    drawn = subprocess.run([*browser, "--dump-dom", page.as_uri()], capture_output=True, text=True, check=True)
    assert "<p>42</p>" in drawn.stdout
