"""Watches. One hub serves all of a member's streams.

``hub`` is the entrance, and ``stream`` is one client's side of it. A live watcher gets
its events from ``delivery``. A lagging one gets them from ``sweep``, which also cancels
it if they have been compacted. ``registry`` moves watchers between the two.
"""
