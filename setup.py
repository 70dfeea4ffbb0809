"""Sets the version from the commit, and adds the `.pth` file to the wheel. The rest is in pyproject.toml."""

from pathlib import Path
from runpy import run_path

from setuptools import setup
from setuptools.command.build_py import build_py


class BuildPackages(build_py):
    """Also copies the `.pth` file, if `server_wheel.py` has created one."""

    def run(self) -> None:
        super().run()
        for path in Path().glob("*.pth"):
            self.copy_file(str(path), self.build_lib)


version = run_path("clients/python/mufakat_cli/version.py")["built_version"]()
setup(version=version, cmdclass={"build_py": BuildPackages})
