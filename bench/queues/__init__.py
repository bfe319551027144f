"""Jobs per second of unchanged queue libraries, on `sentrio up` and Redis (`./run bench queues`).

- :mod:`.applications`: runs jobs with each library.
- :mod:`.celery_app`, :mod:`.dramatiq_app`, `bullmq.js`, `sidekiq_app.rb`: the applications, with
  default settings.
- :mod:`.comparison`: lets the sides take turns, and makes the tables.
"""
