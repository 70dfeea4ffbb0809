"""Updates the measured tables and charts of the docs from the latest results of `make bench`.

    python -m bench.report     (`make bench-report`)

The measured sections replace those in docs/performance/results.json. Readers can then inspect the raw data, and the
pages can be regenerated without running the benchmarks.
"""

import sys

from bench.report.charts import draw_all
from bench.report.tables import PAGES, filled_in
from bench.results import MEASURED, PUBLISHED, Effort, read_results, write_results


def main() -> int:
    results = read_results(PUBLISHED) | read_results(MEASURED)
    # Nothing is written until all pages are generated, so unusable results change no file.
    texts = {page: filled_in(page.read_text("utf-8"), results) for page in PAGES}
    draw_all(results, PUBLISHED.parent)
    write_results(results, PUBLISHED)
    for page, text in texts.items():
        page.write_text(text, "utf-8")
    for name, section in results.items():
        print(f"{name}: measured at {section.date}, commit {section.commit}")
        if section.effort != Effort():
            print("  Warning: this section was not measured with the default options.")
        for problem in section.problems:
            print(f"  Warning: runs are missing: {problem}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
