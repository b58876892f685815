# One region's Sidekiq producer and worker, until they are killed. The worker loads this file too.

require_relative "sidekiq_job"

def record(event, job)
  File.write(ENV.fetch("LEDGER"), "#{event} #{job}\n", mode: "a")
end

class RecordRun
  include Sidekiq::Worker

  def perform(job)
    record("ran", job)
  end
end

if $PROGRAM_NAME == __FILE__
  region = ENV.fetch("REGION")
  queues = ["--queue", region, "--queue", "shared"]
  spawn("sidekiq", "--concurrency", "1", *queues, "--require", File.expand_path(__FILE__))
  ENV.fetch("QUEUES").split(",").cycle do |queue|
    job = "#{region}:#{queue}:#{(Time.now.to_f * 1000).to_i}"
    begin
      RecordRun.set(queue: queue).perform_async(job)
      record("added", job)
    rescue StandardError => e
      warn e.inspect
    end
    sleep 0.25
  end
end
