# Sidekiq: `ruby sidekiq_app.rb` fills, and `sidekiq --require` works. See __init__.py.

require "sidekiq"

Redis.silence_deprecations = true # Debian's versions would print a warning for each job

BATCH = 1000
LEDGER = File.open(ENV.fetch("LEDGER"), "a").tap { |file| file.sync = true }

class BacklogJob
  include Sidekiq::Worker

  def perform(text)
    sleep Float(ENV.fetch("JOB_SECONDS"))
    LEDGER.write("#{text[/[^.]+/]}\n")
  end
end

def enqueue(numbers, options = {})
  numbers.each_slice(BATCH) do |batch|
    arguments = batch.map { |number| ["job-#{number}".ljust(Integer(ENV.fetch("JOB_BYTES")), ".")] }
    Sidekiq::Client.push_bulk({"class" => BacklogJob, "args" => arguments, **options})
  end
end

if Sidekiq.server?
  Sidekiq.logger.level = Logger::WARN
  Sidekiq.options[:concurrency] = Integer(ENV.fetch("WORKERS"))
  Sidekiq.error_handlers << proc { |error| LEDGER.write("error: #{error.inspect}\n") }
else
  jobs = Integer(ENV.fetch("JOBS"))
  first_delayed = jobs - Integer(ENV.fetch("DELAYED"))
  enqueue(0...first_delayed)
  enqueue(first_delayed...jobs, "at" => Time.now.to_f + 1)
end
