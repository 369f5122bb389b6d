"""What hardware provides for a worker.

place.py         `Place`, through which a worker gets all of it
"""
