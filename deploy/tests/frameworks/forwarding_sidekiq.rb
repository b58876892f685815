# One region's Sidekiq producer and worker, until they are killed. The worker loads this file too.

require_relative "sidekiq_job"

def record(event, job)
  File.write(ENV.fetch("LEDGER"), "#{event} #{job}\n", mode: "a")
end

def record_unanswered(error)
  return if error.message.start_with?("TRYAGAIN")

  record("unanswered", "#{ENV.fetch("REGION")}:#{Time.now.to_f} #{error.inspect}")
end

# Records each BRPOP that may have removed a job without returning it. This is below the client's
# retry, which hides a broken connection.
module RecordUnanswered
  # For the client of Sidekiq 6.
  module InRedis
    def process(commands)
      return super unless commands.dig(0, 0) == :brpop

      super do
        reply = yield
      rescue Redis::BaseError => e
        reply = e
        raise
      ensure
        record_unanswered(reply) if reply.is_a?(Redis::BaseError)
      end
    end
  end

  # For that of Sidekiq 7.
  module InRedisClient
    def call(command, config)
      super
    rescue RedisClient::Error => e
      record_unanswered(e) if command.first == "brpop"
      raise
    end
  end
end

if Sidekiq::VERSION.to_i < 7
  Redis::Client.prepend(RecordUnanswered::InRedis)
else
  RedisClient.register(RecordUnanswered::InRedisClient)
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
