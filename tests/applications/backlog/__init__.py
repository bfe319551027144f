"""Job queues with a large backlog, for `test_backlog.py`.

- :mod:`.deployment`: `sentrio up` with a second router, and its faults.
- :mod:`.queues`: how to start each application, and where it keeps its jobs.
- `bullmq.js`, `laravel.php`, `sidekiq_app.rb`, `../isolated/use_saq.py`: the applications.

Each application has two modes, and takes its settings from the environment:

fill   Enqueues JOBS jobs at REDIS_URL, the last DELAYED of them with a delay of one second. A job's
       argument is its name, such as `job-17`, padded with dots to JOB_BYTES.
work   Runs WORKERS workers until SIGTERM, and lets them finish their jobs. A job takes JOB_SECONDS.

Each job appends a line with its name to the file LEDGER. Any other line there is an error that the
library has reported.

On any server, these libraries run a job again if its worker seems too slow, which depends on the
machine's load. Those timers are set to REDELIVERY_SECONDS, longer than the test. A repeated job is
then the server's fault, and a job whose reply was lost stays visible as active.
"""
