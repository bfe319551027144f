# A Sidekiq application with default settings, whose server is at REDIS_URL.
# `ruby sidekiq_app.rb JOBS WARM_UP` enqueues jobs, and prints in how many seconds a worker
# completes them. WARM_UP is in seconds.

require "sidekiq"

Redis.silence_deprecations = true # Debian's versions would print a warning for each job

class CountJob
  include Sidekiq::Worker

  COMPLETED = Thread::Queue.new

  # Only the last job reports to the server, so that the others cost it what Sidekiq itself does.
  def perform(total)
    COMPLETED << true
    Sidekiq.redis { |redis| redis.rpush("completed:#{total}", 1) } if COMPLETED.size == total
  end
end

def complete(count, total)
  count.times { CountJob.perform_async(total) }
  Sidekiq.redis { |redis| redis.blpop("completed:#{total}") }
end

def now
  Process.clock_gettime(Process::CLOCK_MONOTONIC)
end

unless Sidekiq.server?
  jobs = Integer(ARGV.fetch(0))
  complete(1, total = 1) # waits for the worker to start
  began = now
  complete(100, total += 100) while now - began < Float(ARGV.fetch(1))
  began = now
  complete(jobs, total + jobs)
  puts now - began
end
