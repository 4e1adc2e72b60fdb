"""A directory for an archive that comes and goes."""

import itertools


class Mount:
    """The archive lies below a symbolic link, which changes at one stroke."""

    def __init__(self, path):
        self._path = path
        self._link = path / "mnt"
        self._numbers = itertools.count()
        self._volume = path / "volume"
        (self._volume / "archive").mkdir(parents=True)
        self.url = (self._link / "archive").as_uri()
        self.bring_back()

    def bring_back(self):
        self._point_to(self._volume)
        self.is_present = True

    def fail(self):
        """Make every request fail, as with a bucket that is down."""
        self._replace_volume(lambda path: path.touch())

    def hide(self):
        """Show an empty, writable directory, as before a mount."""
        self._replace_volume(lambda path: path.mkdir())

    def _replace_volume(self, create):
        create(stand_in := self._path / f"stand-in-{next(self._numbers)}")
        self._point_to(stand_in)
        self.is_present = False

    def _point_to(self, target):
        new = self._link.with_suffix(".new")
        new.symlink_to(target)
        new.replace(self._link)
