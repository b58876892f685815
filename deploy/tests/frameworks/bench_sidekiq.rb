# Sidekiq for `flotilla bench`: adds JOBS jobs at SERVER while a worker process runs them, and prints
# the seconds that this took. The worker loads this file too. Its jobs report through a pipe, so the
# server gets only Sidekiq's own commands.

ENV["REDIS_URL"] = "redis://#{ENV.fetch("SERVER")}"
require "sidekiq"
require "timeout"

CONCURRENCY = 10
PRODUCERS = 5
TIMEOUT_SECONDS = 300

class Report
  include Sidekiq::Worker

  def perform(number)
    RESULTS.syswrite("#{number}\n")
  end
end

if $PROGRAM_NAME == __FILE__
  jobs = Integer(ENV.fetch("JOBS"))
  results, writer = IO.pipe
  command = ["sidekiq", "--concurrency", CONCURRENCY.to_s, "--require", File.expand_path(__FILE__)]
  worker = spawn({ "RESULTS" => writer.fileno.to_s }, *command, writer => writer, out: :err)
  writer.close
  begin
    Timeout.timeout(TIMEOUT_SECONDS) do
      # The first job shows that the worker has started.
      Report.perform_async(-1)
      results.readline
      started = Process.clock_gettime(Process::CLOCK_MONOTONIC)
      reader = Thread.new { Array.new(jobs) { Integer(results.readline) } }
      producers = Array.new(PRODUCERS) do |first|
        Thread.new { first.step(jobs - 1, PRODUCERS) { |number| Report.perform_async(number) } }
      end
      producers.each(&:join)
      raise "a job ran twice" unless reader.value.sort == (0...jobs).to_a
      puts Process.clock_gettime(Process::CLOCK_MONOTONIC) - started
    end
  ensure
    Process.kill("KILL", worker)
    Process.wait(worker)
  end
else
  RESULTS = IO.new(Integer(ENV.fetch("RESULTS")), "w")
  Sidekiq.logger.level = Logger::WARN
end
