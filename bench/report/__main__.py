"""Updates the tables and charts of docs/performance.md from the latest results.

    python -m bench.report     (`make bench-report`)
"""

import sys

from bench.report.charts import CHARTS, drawings
from bench.report.measured import NothingMeasured, keep_newest, read_kept
from bench.report.page import PAGE, filled_in, picture


def main() -> int:
    for path in keep_newest():
        print(f"Taken: {path}")
    try:
        measured = read_kept()
    except NothingMeasured as nothing:
        print(nothing, file=sys.stderr)
        return 1
    drawn = dict(drawings(measured))
    for name in CHARTS:
        if name in drawn:
            picture(name).write_text(drawn[name], "utf-8")
        else:
            picture(name).unlink(missing_ok=True)
            print(f"Not drawn, as nothing was measured for it: {picture(name).name}")
    PAGE.write_text(filled_in(PAGE.read_text("utf-8"), measured), "utf-8")
    print(f"Written: {PAGE}, and {len(drawn)} pictures in {picture('').parent}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
